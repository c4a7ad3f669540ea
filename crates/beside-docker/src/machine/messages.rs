//! The machine's inputs, answers and jobs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use cnm::Description;
use cnm::model::SandboxSpec;
use engine_types::Result;
use engine_types::network::{CreateOptions, EndpointSettings, Inspect};
use ipnet::IpNet;
use plugin_client::wire::ipam::{AddressRequest, RequestPool};
use plugin_client::wire::network::{CreateEndpoint, CreateNetwork, Join};
use serde_json::Value;

use crate::container::Container;
use crate::records::{Binding, Endpoint};

/// Pairs a call with its answer, and a job with its outcome.
pub type Ticket = u64;

pub enum Input {
    Call(Ticket, Call),
    Done(Ticket, Result<Outcome>),
    /// Whether Docker's events arrive from now on.
    DockerAnswers(bool),
    Event(Event),
    Mesh(MeshNews),
    /// These files of namespaces are gone.
    Ended(BTreeSet<PathBuf>),
    /// While this is true, Docker gets no network.
    Leaving(bool),
}

pub enum Call {
    RequestPool(RequestPool),
    ReleasePool(String),
    RequestAddress(AddressRequest),
    CreateNetwork(CreateNetwork),
    DeleteNetwork(String),
    CreateEndpoint(CreateEndpoint),
    Join(Join),
    DeleteEndpoint(String),
    /// A user waits until Docker has the mesh's networks. The answer lists what Docker has refused.
    Settle,
}

/// A dockerd that stops also sends `Disconnected` and `Health`, so these must not lead to a request.
pub enum Event {
    NetworksChanged,
    /// A container is new, has joined a network, or has a new name.
    Changed(String),
    Disconnected {
        container: String,
        network: String,
    },
    Health {
        container: String,
        status: String,
    },
}

#[derive(Clone, Default, PartialEq)]
pub struct MeshNews {
    pub is_member: bool,
    pub networks: Vec<Inspect>,
    /// The ids of networks that a user has removed.
    pub removed: BTreeSet<String>,
}

pub enum Command {
    Answer(Ticket, Result<Value>),
    Run(Ticket, Job),
}

pub enum Job {
    SaveBinding(Binding),
    RemoveBinding(String),
    SaveEndpoint(Box<Endpoint>),

    /// Has the mesh hold addresses under a name. Ends with [`Outcome::Addresses`].
    Allocate {
        network: String,
        holder: String,
        chosen: Option<IpAddr>,
    },
    Release {
        network: String,
        holder: String,
    },
    CreateMeshNetwork(String, Box<CreateOptions>),
    RemoveMeshNetwork(String),

    /// Stores the endpoint and creates its interface. Ends with [`Outcome::Joined`], or undoes all of that.
    Connect(Box<Connect>),
    /// Undoes `Connect` as far as it has come, and removes the record unless it is kept.
    Disconnect {
        endpoint: Box<Endpoint>,
        is_kept: bool,
    },
    Describe(String, Box<Description>),
    SetAnchors(BTreeSet<String>),

    /// Asks Docker which container joins. Ends with [`Outcome::Containers`], which is empty if Docker does not tell yet.
    Identify {
        endpoint: Box<Endpoint>,
        is_answering: bool,
    },
    /// Reads all containers from Docker's data root.
    ReadFiles,
    /// Ends with [`Outcome::Containers`], which is empty if the container is gone.
    Inspect(String),
    Survey {
        is_full: bool,
    },
    CreateNetwork(Value),
    RemoveNetwork(String),
    Start(String),
    /// Connects a stopped container to the network of this name again.
    GiveBack {
        container: String,
        network: String,
        settings: Box<EndpointSettings>,
    },
}

pub struct Connect {
    pub endpoint: Endpoint,
    /// The names under which the mesh holds its addresses.
    pub holders: Vec<String>,
    /// `None` if the sandbox exists.
    pub sandbox: Option<SandboxSpec>,
}

pub enum Outcome {
    Done,
    Addresses(Vec<IpNet>),
    Joined(Value),
    Containers(Vec<Container>),
    Survey(Survey),
}

/// Docker's present state. Only a full survey has more than the networks.
#[derive(Default)]
pub struct Survey {
    pub networks: Vec<Inspect>,
    /// The ids of the endpoints on our networks.
    pub endpoints: BTreeSet<String>,
    /// The ids of the containers that run, are on our networks, or share the namespace of another.
    pub containers: BTreeSet<String>,
    /// Docker takes the subnets of its own networks from these.
    pub pools: Vec<IpNet>,
}

impl Outcome {
    pub fn containers(self) -> Vec<Container> {
        match self {
            Self::Containers(containers) => containers,
            _ => Vec::new(),
        }
    }
}
