//! The side of `pontoon node` that runs where the user types it.

mod add;
mod closed_ports;
mod context;
mod logins;
mod manager;
mod mesh;
mod release;
mod remote;
mod terminal;
mod upgrade;

pub use add::Add;
pub use mesh::{MeshAdd, leave_mesh};
pub use release::Release;
pub use remote::Access;
pub use terminal::interruptible;
pub use upgrade::Upgrade;
