//! System calls of containers and build steps.
