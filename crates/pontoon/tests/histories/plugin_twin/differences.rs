//! Where Pontoon treats plugins differently from dockerd 28, and why. All else has to be equal.

use serde_json::{Map, Value, json};

use super::recorder::{Call, Odd};

enum Rule {
    /// These methods change nothing. Only the names of their fields are compared.
    Questions(&'static [&'static str]),
    /// This field, as a JSON pointer, is not compared in calls whose method begins like this.
    Field(&'static str, &'static str),
    /// Changes each call before the comparison.
    Each(fn(&mut Call)),
    /// Changes the calls of a step before the comparison.
    Calls(fn(&mut Vec<Call>)),
    /// Changes the calls of a step that has failed, given the method that had an odd answer.
    Failure(fn(&mut Vec<Call>, &str)),
    /// No history has these answers to methods that begin like this.
    Answers(&'static str, &'static [Odd]),
    /// No history does this.
    Unplayed,
}

#[rustfmt::skip]
const DIFFERENCES: &[(Rule, &str)] = &[
    (Rule::Questions(&[
        "Plugin.Activate", "NetworkDriver.GetCapabilities", "NetworkDriver.EndpointOperInfo", "IpamDriver.GetCapabilities",
        "IpamDriver.GetDefaultAddressSpaces", "VolumeDriver.Capabilities", "VolumeDriver.Get", "VolumeDriver.List",
        "LogDriver.Capabilities"]),
        "each engine asks when it needs the answer, and remembers other answers"),
    (Rule::Calls(|calls| calls.sort_by(|a, b| a.subject.cmp(&b.subject))),
        "dockerd takes a container's volumes and networks in a random order; Pontoon mounts volumes while it joins networks, which is faster"),
    (Rule::Failure(|calls, method| calls.retain(|call| kind(&call.method) == kind(method))),
        "for the same reason, the other kinds have got different calls when one fails; what the plugins still hold is compared"),
    (Rule::Each(drop_empty),
        "Pontoon sends an empty list or map where dockerd sends null or leaves an option out; Go reads them alike"),

    (Rule::Calls(|calls| calls.retain(|call| call.method != "VolumeDriver.Path")),
        "Pontoon asks for the mount point that Get lacks, to show it; dockerd 28 shows none"),
    (Rule::Answers("VolumeDriver.Get", &Odd::ALL),
        "dockerd then forgets the volume with its labels and options, so the next container gets an empty local one"),
    (Rule::Answers("VolumeDriver.List", &[Odd::Err, Odd::Status500, Odd::Status404]),
        "dockerd then lists the volumes that it remembers, and Pontoon only what a plugin confirms"),
    (Rule::Answers("VolumeDriver.Mount", &[Odd::Null, Odd::Empty, Odd::Zero]),
        "without a mount point, dockerd starts the container without its volume's data; Pontoon unmounts, and fails the start"),
    (Rule::Unplayed,
        "for `docker cp` with a running container, dockerd repeats Mount with the id in use, and Unmount then ends the container's own mount"),
    (Rule::Unplayed,
        "Pontoon mounts a volume once if a container has it at two paths, because some plugins detach the disk at the first Unmount"),
    (Rule::Unplayed,
        "after a refused Unmount, dockerd uses that id for the next Mount, which some plugins refuse"),

    (Rule::Field("NetworkDriver.Join", "/SandboxKey"),
        "each engine has its own folder of namespaces"),
    (Rule::Field("NetworkDriver.Program", "/Options/com.docker.network.driver.private.no_proxy_6to4"),
        "it is private to dockerd's bridge driver"),
    (Rule::Each(sort_ports),
        "dockerd lists ports in a random order"),
    (Rule::Calls(drop_passing_gateways),
        "dockerd gives the default route to each endpoint that remains for a moment while it removes the others"),
    (Rule::Unplayed,
        "if a plugin names a gateway on an internal network, dockerd adds a default route, and may program external connectivity"),
    (Rule::Unplayed,
        "if two endpoints give the default routes of IPv4 and IPv6, dockerd programs both; Pontoon publishes ports through one, that of IPv4"),
    (Rule::Unplayed,
        "dockerd keeps a network whose `docker network connect` has failed, and joins it at the next start"),
    (Rule::Failure(|calls, method| calls.retain(|call| !(method.contains("Program") && call.method.contains("Connectivity")))),
        "Pontoon revokes a refused ProgramExternalConnectivity, of which the plugin may have done a part"),
    (Rule::Calls(|calls| calls.sort_by_key(|call| call.method.ends_with("DeleteNetwork"))),
        "Pontoon releases a network's pools after DeleteNetwork, because it keeps a network whose plugin does not answer"),
    (Rule::Field("IpamDriver.RequestAddress", "/Options/com.docker.network.endpoint.name"),
        "Docker 29 sends it too"),
    (Rule::Answers("IpamDriver.GetDefaultAddressSpaces", &[Odd::Null, Odd::Empty, Odd::Zero]),
        "dockerd takes a space without a name for the global one, and then accepts a pool that overlaps the host's routes"),
    (Rule::Answers("IpamDriver.GetDefaultAddressSpaces", &[Odd::Err]),
        "dockerd overlooks an IPAM plugin's `Err` with the status 200"),

    (Rule::Field("LogDriver.StartLogging", "/Info/ContainerCreated"),
        "it is a time"),
    (Rule::Unplayed,
        "Pontoon keeps `cache-` options to itself, and never calls ReadLogs: `docker logs` reads its buffer, also while the plugin is away"),
    (Rule::Unplayed,
        "dockerd sends a last line that lacks its newline as a part whose end never comes, and Pontoon as a line"),

    (Rule::Each(shorten_response),
        "responses have each engine's own values; dockerd shows a plugin no errors, and no status that a handler has not set"),
    (Rule::Calls(|calls| calls.retain(|call| !is_response_of_stream(call))),
        "Pontoon checks a stream before its first byte, and dockerd after its last, when the client has it already"),
    (Rule::Answers("AuthZPlugin.", &[Odd::Err]),
        "dockerd overlooks `Err` with the status 200 and goes by `Allow`; Pontoon fails the request"),
];

pub fn is_question(method: &str) -> bool {
    let lists_it =
        |(rule, _): &(Rule, &str)| matches!(rule, Rule::Questions(all) if all.contains(&method));
    DIFFERENCES.iter().any(lists_it)
}

/// Whether both engines are to do the same after this answer.
pub fn is_comparable(method: &str, odd: Odd) -> bool {
    let excludes_it = |(rule, _): &(Rule, &str)| matches!(rule, Rule::Answers(own, all) if method.starts_with(own) && all.contains(&odd));
    !DIFFERENCES.iter().any(excludes_it)
}

/// Removes what may differ from the calls of one step. `failing` is the method whose odd answer has failed the step.
pub fn comparable(mut calls: Vec<Call>, failing: Option<&str>) -> Vec<Call> {
    for (rule, _) in DIFFERENCES {
        match rule {
            Rule::Questions(methods) => {
                calls.retain(|call| !methods.contains(&call.method.as_str()))
            }
            Rule::Field(method, pointer) => {
                for call in calls
                    .iter_mut()
                    .filter(|call| call.method.starts_with(method))
                {
                    remove_field(&mut call.body, pointer);
                }
            }
            Rule::Each(change) => calls.iter_mut().for_each(change),
            Rule::Calls(change) => change(&mut calls),
            Rule::Failure(change) => {
                if let Some(method) = failing {
                    change(&mut calls, method);
                }
            }
            Rule::Answers(..) | Rule::Unplayed => {}
        }
    }
    calls
}

/// Network and IPAM plugins count as one kind.
fn kind(method: &str) -> String {
    method.split('.').next().unwrap().replace("Ipam", "Network")
}

/// An object that loses its last field becomes `null`.
fn remove_field(body: &mut Value, pointer: &str) {
    let (parent, name) = pointer.rsplit_once('/').unwrap();
    if let Some(parent) = body.pointer_mut(parent)
        && let Some(fields) = parent.as_object_mut()
        && fields.remove(name).is_some()
        && fields.is_empty()
    {
        *parent = Value::Null;
    }
}

/// A call's own fields stay, because a plugin in another language than Go may insist on them.
fn drop_empty(call: &mut Call) {
    let is_empty = |value: &Value| [json!(null), json!([]), json!({})].contains(value);
    for field in call
        .body
        .as_object_mut()
        .into_iter()
        .flat_map(Map::values_mut)
    {
        if let Value::Object(options) = field {
            options.retain(|_, option| !is_empty(option));
        }
        if is_empty(field) {
            *field = Value::Null;
        }
    }
}

fn sort_ports(call: &mut Call) {
    for list in ["endpoint.exposedports", "portmap"] {
        let ports = call
            .body
            .pointer_mut(&format!("/Options/com.docker.network.{list}"));
        if let Some(Value::Array(ports)) = ports {
            ports.sort_by_key(Value::to_string);
        }
    }
}

/// Drops each `ProgramExternalConnectivity` that the next call revokes, and that call.
fn drop_passing_gateways(calls: &mut Vec<Call>) {
    let is_passing = |pair: &[Call]| {
        pair[0].method.contains("Program")
            && pair[1].method.contains("Revoke")
            && pair[0].subject == pair[1].subject
    };
    while let Some(at) = calls.windows(2).position(is_passing) {
        calls.drain(at..at + 2);
    }
}

fn is_response_of_stream(call: &Call) -> bool {
    let uri = call.body["RequestUri"].as_str().unwrap_or_default();
    call.method.ends_with("AuthZRes") && (uri.contains("/wait") || uri.contains("/archive"))
}

/// Keeps of a successful response only its status, and whether it is JSON and has a body.
fn shorten_response(call: &mut Call) {
    if !call.method.ends_with("AuthZRes") {
        return;
    }
    let body = &mut call.body;
    if body["ResponseStatusCode"].as_u64() >= Some(300) {
        for field in ["/ResponseStatusCode", "/ResponseBody", "/ResponseHeaders"] {
            remove_field(body, field);
        }
    }
    body["ResponseStatusCode"] = json!(body["ResponseStatusCode"].as_u64().unwrap_or(200));
    body["ResponseBody"] = json!(body["ResponseBody"].is_string());
    body["ResponseHeaders"] = json!(body["ResponseHeaders"]["Content-Type"] == "application/json");
}
