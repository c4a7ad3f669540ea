//! `pontoon network explain`.

use engine_types::Result;
use engine_types::id::short;
use engine_types::pontoon::Explanation;
use explain::Target;

use crate::engine::Engine;
use crate::state::container::Container;

impl Engine {
    /// Explains how a container reaches another one on this host, a name or an address, or why it does not.
    pub async fn explain(&self, from: &str, to: &str, port: Option<&str>) -> Result<Explanation> {
        let port = port.map(str::parse).transpose()?;
        let name = |container: &Container| container.with(|record| record.name.clone());
        let source = self.inner.containers.find(from)?;
        let source_name = name(&source);
        let networks = &self.inner.networks;
        let from = named(&source.id, &source_name);
        // A name like `db` may also be the beginning of another container's id.
        let hides_a_name = |target: &Container| {
            let is_abbreviated = target.id.starts_with(to) && to.len() < short(&target.id).len();
            let is_its_name = name(target).trim_start_matches('/') == to;
            is_abbreviated && !is_its_name && networks.knows_name(&source.id, to)
        };
        match self.inner.containers.find(to) {
            Ok(target) if !hides_a_name(&target) => {
                let target_name = name(&target);
                let to = Target::Container(named(&target.id, &target_name));
                networks.explain(from, to, port).await
            }
            _ => networks.explain(from, Target::Named(to), port).await,
        }
    }
}

fn named<'a>(id: &'a str, name: &'a str) -> explain::Container<'a> {
    let name = name.trim_start_matches('/');
    explain::Container { id, name }
}
