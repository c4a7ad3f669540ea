//! The side of `pontoon node` and `pontoon mesh` that runs where the user types it.

mod action;
mod add;
mod closed_ports;
mod context;
mod leave;
mod logins;
mod manager;
mod mesh;
mod mesh_upgrade;
mod release;
mod remote;
mod terminal;
mod upgrade;

pub use add::Add;
pub use leave::{Leave, remove_node};
pub use manager::address;
pub use mesh::{MeshAdd, leave_mesh};
pub use mesh_upgrade::{MeshHosts, upgrade_mesh};
pub use release::Release;
pub use remote::Access;
pub use terminal::interruptible;
pub use upgrade::Upgrade;
