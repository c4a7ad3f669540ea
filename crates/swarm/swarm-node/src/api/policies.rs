//! The policies of a swarm's services.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine_types::policies::Policies;
use engine_types::{Result, own_labels};
use policy::{Inventory, Labels, ListedNetwork, Policy, Subject};
use raft_store::State;
use swarm_wire::pb;

use super::lookup::Named as _;
use crate::labels::publish::check_label_ports;
use crate::node::Cluster;
use crate::tasks::Question;

/// How long nodes may take to list their containers.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Returns the effective policies: on a manager those of the whole swarm, elsewhere this host's.
    pub async fn policies(&self) -> Result<Policies> {
        let mut inventory = self.node.engine.policy_inventory();
        let mut silent = BTreeMap::new();
        if let (Ok(_), Some(member)) = (self.manager(), self.node.member()) {
            silent = self.node_names().await?;
            silent.remove(&member.identity.node_id);
            let nodes = silent.keys().cloned().collect();
            for (node, answer) in self
                .ask::<Inventory>(nodes, &Question::Policies, TIMEOUT)
                .await?
            {
                if let Ok(answer) = answer {
                    silent.remove(&node);
                    inventory.merge(answer);
                }
            }
            add_services(&mut inventory, &self.view().await?, &silent);
        }
        Ok(Policies {
            policies: inventory.policies(),
            silent: silent.into_values().collect(),
            is_from_worker: self.node.member().is_some() && self.manager().is_err(),
        })
    }

    /// Refuses labels that look like a policy and are none. Mistakes that the `former` spec had
    /// already are returned as warnings, so that the service can still be updated.
    pub(super) fn check_policy_labels(
        &self,
        spec: &pb::ServiceSpec,
        former: Option<&pb::ServiceSpec>,
    ) -> Result<Option<Vec<String>>> {
        let view = self.manager()?.view();
        let mistakes = |spec: &pb::ServiceSpec| {
            let image = container(spec).map(|c| self.node.engine.image_label_keys(&c.image));
            let has_rules = network_has_rules(&view, spec);
            policy::label_mistakes(&task_labels(spec), &image.unwrap_or_default(), has_rules)
        };
        let known = former.map_or_default(mistakes);
        let (mut warnings, new): (Vec<_>, Vec<_>) = mistakes(spec)
            .into_iter()
            .partition(|mistake| known.contains(mistake));
        policy::refuse(&new)?;
        check_label_ports(spec, former)?;
        own_labels::check(keys(spec).keys(), &former.map_or_default(keys))?;
        let find = |name: &str| {
            let service = view
                .services
                .values()
                .find(|service| service.name() == name)?;
            Some(policy::identity("", &task_labels(service.spec.as_ref()?)))
        };
        let policy = Policy::of_labels(&task_labels(spec))?;
        warnings.extend(policy::short_name_warnings(&policy, find));
        Ok((!warnings.is_empty()).then_some(warnings))
    }
}

/// Adds the services of which no node has reported a task, and those with a policy and a task on
/// one of the `silent` nodes.
fn add_services(inventory: &mut Inventory, view: &State, silent: &BTreeMap<String, String>) {
    for network in view.networks.values() {
        inventory
            .networks
            .entry(network.id.clone())
            .or_insert_with(|| ListedNetwork {
                name: network.name().into_owned(),
                options: driver(network).map_or_default(|driver| driver.options.clone()),
                labels: network.labels(),
            });
    }
    let tasks = inventory
        .subjects
        .iter()
        .filter(|subject| subject.identity.is_task);
    let reported: BTreeSet<String> = tasks.map(|task| task.identity.service.clone()).collect();
    for service in view.services.values() {
        let Some(spec) = &service.spec else {
            continue;
        };
        let labels = task_labels(spec);
        let has_rules = policy::has_rules(&labels) || network_has_rules(view, spec);
        let mut subject = Subject::new("", labels, Vec::new());
        subject.networks = networks(view, spec)
            .map(|network| network.id.clone())
            .collect();
        for task in view.service_tasks(&service.id) {
            if has_rules
                && task.desired_state() <= pb::TaskState::Running
                && let Some(node) = silent.get(&task.node_id)
            {
                subject.warnings.push(format!(
                    "its task on {node} may be open: that node is down, or runs Docker"
                ));
            }
        }
        if !reported.contains(&subject.identity.service) || !subject.warnings.is_empty() {
            inventory.subjects.push(subject);
        }
    }
}

fn network_has_rules(view: &State, spec: &pb::ServiceSpec) -> bool {
    let mut drivers = networks(view, spec).filter_map(driver);
    drivers.any(|driver| policy::has_rules(&driver.options))
}

fn container(spec: &pb::ServiceSpec) -> Option<&pb::ContainerSpec> {
    match spec.task.as_ref()?.runtime.as_ref()? {
        pb::task_spec::Runtime::Container(container) => Some(container),
        _ => None,
    }
}

/// Returns the labels that decide the policy and identity of a service's tasks.
fn task_labels(spec: &pb::ServiceSpec) -> Labels {
    let mut labels = container(spec).map_or_default(|c| c.labels.clone());
    if let Some(service) = &spec.annotations {
        labels.insert("com.docker.swarm.service.name".into(), service.name.clone());
        labels.extend(service.labels.clone());
    }
    labels
}

/// Returns the labels, and the options of the networks' attachments.
fn keys(spec: &pb::ServiceSpec) -> Labels {
    let mut keys = task_labels(spec);
    for attachment in spec.task.iter().flat_map(|task| &task.networks) {
        keys.extend(attachment.driver_attachment_opts.clone());
    }
    keys
}

fn networks<'a>(
    view: &'a State,
    spec: &'a pb::ServiceSpec,
) -> impl Iterator<Item = &'a pb::Network> {
    let attachments = spec.task.iter().flat_map(|task| &task.networks);
    attachments.filter_map(|attachment| Some(&**view.networks.get(&attachment.target)?))
}

fn driver(network: &pb::Network) -> Option<&pb::Driver> {
    network.spec.as_ref()?.driver_config.as_ref()
}
