//! The commands that a manager answers from the swarm's store: `docker swarm`, `node`, `service`, `secret` and `config`.

mod anywhere;
mod encryption;
mod engines;
mod forward;
mod homes;
mod image_pins;
mod images;
mod index;
mod join_tokens;
mod leaving;
mod logs;
mod lookup;
mod moves;
mod node_data;
mod nodes;
mod paths;
mod policies;
mod questions;
mod secrets;
mod service_status;
mod services;
mod swarm;
mod task_containers;
mod tasks;
mod traffic;

pub use self::anywhere::{SetAnywhere, Switched};
pub(crate) use self::encryption::switch_on_when_needed;
pub use self::paths::{ListedPath, PathListing};
pub use self::services::AuthFrom;
pub use self::swarm::Rotate;
pub use self::task_containers::TaskContainer;
