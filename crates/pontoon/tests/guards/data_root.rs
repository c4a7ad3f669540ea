//! Who can use the data root.
