//! Gives containers back what they have lost through this driver: a start, or a network.

use engine_types::network::EndpointSettings;
use engine_types::{Error, ErrorKind};

use super::messages::{Job, Outcome};
use super::state::Machine;
use crate::container::Container;
use crate::records::NAME;

impl Machine {
    /// Docker 29 takes a network from a container whose `Join` fails, and starts it without that network the next time.
    /// So its settings are read before Docker gets the answer.
    pub(super) fn refuse_join(
        &mut self,
        error: Error,
        answer: impl FnOnce(&mut Self, Error) + Send + 'static,
    ) {
        self.run(Job::ReadFiles, move |machine, read| {
            answer(machine, error.clone());
            machine.watch_for_loss(read.map_or_default(Outcome::containers), &error);
        });
    }

    /// The container whose `Join` has failed is one of the `stored` ones that have no endpoints yet.
    fn watch_for_loss(&mut self, stored: Vec<Container>, error: &Error) {
        for container in stored {
            let runs =
                self.docker.has_read_all() && self.docker.containers.contains_key(&container.id);
            let may_be_ours = |own: &EndpointSettings| {
                own.network_id.is_empty() || self.networks.bindings.contains_key(&own.network_id)
            };
            if !runs && container.endpoints().any(may_be_ours) {
                let id = container.id.clone();
                let before = self.docker.before_failure.entry(id.clone());
                // A later reading may lack the network already.
                let (_, errors) = before.or_insert((container, Vec::new()));
                errors.push(error.message.clone());
                self.inspect(id);
            }
        }
    }

    /// Returns whether the container lacks a network. `before` is its entry in [`Dockerd::before_failure`](super::state::Dockerd).
    pub(super) fn give_back(
        &mut self,
        container: &Container,
        before: Option<(Container, Vec<String>)>,
    ) -> bool {
        // Docker is about to give up a restart.
        if container.state.status == "restarting"
            && let Some(before) = before
        {
            self.docker
                .before_failure
                .insert(container.id.clone(), before);
            self.survey_after_failure();
            return true;
        }
        if !["created", "exited"].contains(&container.state.status.as_str())
            || self.surveys.is_leaving
        {
            return false;
        }
        let present = &container.network_settings.networks;
        let mut lost = Vec::new();
        if let Some((before, errors)) = before.clone()
            && errors
                .iter()
                .any(|error| container.state.error.contains(error))
        {
            let networks = before.network_settings.networks.into_iter();
            lost.extend(networks.filter(|(name, _)| !present.contains_key(name)));
        }
        // After `docker network prune`, a stopped container still has the id of the removed network.
        let mut is_waiting = false;
        for (name, settings) in present {
            let Some(network) = self.networks.former.get(&settings.network_id) else {
                continue;
            };
            is_waiting = true;
            if self.bindings().any(|binding| binding.network == *network) {
                lost.push((name.clone(), settings.clone()));
            }
        }
        let lacks_one = is_waiting || !lost.is_empty();
        for (network, settings) in lost {
            let job = Job::GiveBack {
                container: container.id.clone(),
                network,
                settings: settings.into(),
            };
            let id = container.id.clone();
            let before = before.clone();
            self.run(job, move |machine, given| {
                if let Some(before) = before
                    && given.is_err_and(|error| error.kind != ErrorKind::NotFound)
                {
                    machine.docker.before_failure.insert(id, before);
                    machine.survey_after_failure();
                }
            });
        }
        if lacks_one {
            self.survey_after_failure();
        }
        lacks_one
    }

    /// Docker gives up on a container whose start has failed, even with a restart policy.
    pub(super) fn start_if_kept(&mut self, container: &Container) {
        let can_start = self.mesh.is_member && self.docker.is_answering && !self.surveys.is_leaving;
        if !can_start || !container.has_restart_policy() {
            return;
        }
        let state = &container.state;
        let mut was_kept = state.error.contains(NAME);
        // It shares the namespace of another container, which this driver may have held up.
        if state.error.contains("cannot join network")
            && let Some(owner) = container
                .host_config
                .network_mode
                .strip_prefix("container:")
        {
            let known = self.docker.containers.get(owner);
            was_kept = known.is_some_and(|owner| self.sandbox_of(owner).is_some());
            if !was_kept && self.docker.inspecting.contains_key(owner) {
                self.docker.awaited_owners.insert(owner.into());
            }
        }
        if was_kept && state.status == "exited" {
            self.run(Job::Start(container.id.clone()), |machine, started| {
                // Containers that share its namespace can follow now.
                if started.is_ok() {
                    machine.survey_after_failure();
                }
            });
        } else if was_kept && state.status == "restarting" {
            // Docker is about to give up.
            self.survey_after_failure();
        }
    }
}
