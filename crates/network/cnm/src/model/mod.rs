//! Plain data: networks, sandboxes, their endpoints and published ports. The store holds exactly this.

mod announcements;
mod attached;
mod endpoint;
mod filtering;
pub(crate) mod interface_options;
mod mac;
mod network;
mod port;
mod role;
mod sandbox;
mod service;

pub(crate) use announcements::Announcements;
pub use attached::{AttachedInterface, HostLink};
pub(crate) use endpoint::GivenAddresses;
pub use endpoint::{Endpoint, Joined, StaticRoute};
pub(crate) use filtering::Filtering;
pub use mac::{SHORT_V6, endpoint_mac, follows_from_address, short_address};
pub use network::{GATEWAY_BRIDGE, Network, Pool, Scope, is_predefined, option};
pub use port::{Mapping, Publish};
pub use role::{ANCHOR_SANDBOX, HOST_SANDBOX, Knowledge, Role, SearchOrder};
pub(crate) use role::{FORWARD, INBOUND};
pub use sandbox::{INGRESS_SANDBOX, Mode, RoutedFlows, Sandbox, SandboxSpec};
pub use service::{IngressPort, Service};
