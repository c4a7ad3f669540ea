//! The parts of the engine for a program that creates images and runs processes by itself, such as
//! an image builder.
//!
//! | need | part |
//! |---|---|
//! | read and add images, layer by layer | [`ImageStore`] |
//! | make and find the images of a build's steps | [`Step`] |
//! | a network and a cgroup like a container's | [`Sandbox`] |
//! | a container's capabilities, seccomp filter and AppArmor profile | [`Restrictions`] |
//! | file trees that may be hostile | [`files`] |
//! | Docker's syntax of names and variables | [`syntax`] |

mod copy;
mod fetched_images;
pub mod files;
mod image_exchange;
mod image_origin;
mod images;
mod restrictions;
mod sandbox;
mod steps;

pub use self::image_exchange::{Offer, Received};
pub use self::image_origin::LocalImage;
pub use self::images::{ImageStore, NamedImage};
pub use self::restrictions::Restrictions;
pub use self::sandbox::Sandbox;
pub use self::steps::{HeldImages, OpenImage, Step};
pub use crate::container::remove::STEP_LABEL;
pub use crate::error::{Doing, blocking};
pub use crate::image_commands::transfer::progress;

/// Parsers that the engine's own commands use too.
pub mod syntax {
    pub use crate::image::changes::{Words, shell};
    pub use crate::image::variables::{EXPANSION_LIMIT, Variables, split_words};
}
