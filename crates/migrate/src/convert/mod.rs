//! Turns Docker's records into Pontoon's.

pub mod networks;
pub mod record;
