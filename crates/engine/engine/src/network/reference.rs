//! How a container's record refers to its networks.
//!
//! As in Docker, a container asks for a network by its name until it has joined it, and by its id
//! from then on. So it never lands in another network that has got the name meanwhile. `bridge`,
//! `host` and `none` always go by their names: the daemon creates `bridge` again when its flags
//! change.

use cnm::ConnectRequest;
use cnm::model::is_predefined;
use engine_types::{Error, ErrorKind};

use crate::engine::Inner;
use crate::state::container::Container;

impl Inner {
    /// The reference to a network that a container has not joined yet. `given` is the user's word
    /// for it. It is an id if the user gave one, or if the network can lose its name.
    pub async fn first_reference(&self, given: &str, name: &str) -> String {
        let id = if is_predefined(name) {
            None
        } else if given == name {
            self.networks.id_if_renamable(name)
        } else {
            let found = self.networks.inspect(given, false, "").await;
            found.ok().map(|network| network.id)
        };
        id.unwrap_or_else(|| name.to_owned())
    }

    /// Earlier versions stored only names. Finds the ids for a stopped container among the global
    /// networks that this host has used, whose names it keeps as they were then.
    pub fn remember_global_networks(&self, container: &Container) {
        let requests = container.with(|record| record.networks.clone());
        for (name, _) in requests.iter().filter(|(name, r)| r.network == **name) {
            if let Some(id) = self.networks.used_global_network(name) {
                container.change(|record| record.remember_network(name, &id));
                self.save_soon(container);
            }
        }
    }
}

/// Whether the request is for the network with this name and id.
pub(crate) fn refers_to(request: &ConnectRequest, name: &str, id: &str) -> bool {
    request.network == name || id.starts_with(&request.network)
}

/// Words an error about the network `id` for a user who knows it as `name`.
pub(super) fn explain(mut error: Error, container: &str, name: &str, id: &str) -> Error {
    if id.starts_with(name) {
        return error;
    }
    let is_gone = error.message.ends_with(&format!("network {id} not found"));
    error.message = if error.kind == ErrorKind::NotFound && is_gone {
        format!(
            "{}: the container's network {name} was removed. To use a new one of that name, run \
             `docker network connect {name} {container}`",
            error.message
        )
    } else {
        error.message.replace(id, name)
    };
    error
}
