//! Files that a container or an image controls.
