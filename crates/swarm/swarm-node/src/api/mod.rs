//! The commands that a manager answers from the swarm's store: `docker swarm`, `node`, `service`, `secret` and `config`, and the
//! swarm's part of `docker events`.

pub mod events;
mod join_tokens;
mod logs;
mod lookup;
mod nodes;
mod policies;
mod secrets;
mod service_status;
mod services;
mod swarm;
mod tasks;
mod traffic;

pub use self::swarm::Rotate;
