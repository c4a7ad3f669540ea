//! A host's disks come late, lose power, stall or run short. `histories/mishaps.rs` combines these events at random.

mod others_files;
mod power_cuts;
mod shortage;

const NOT_DOCKER: &str = "the tests know Pontoon's files";
