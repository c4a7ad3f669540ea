//! Images that no registry has. A service names one by a [`Pin`], and nodes get it from a manager.
//!
//! The calls are plain HTTP/2 on port 2377, and are refused with a gRPC status:
//!
//! | `POST` | answer |
//! |---|---|
//! | `/pontoon.Images/ID` | the image's description |
//! | `/pontoon.Images/ID/DIFF_ID` | one of its layers |

mod client;
mod pin;

pub use self::client::Client;
pub(crate) use self::client::PATH;
pub use self::pin::{LABEL, Pin, image_of, pins_of_services, runs_architecture};
