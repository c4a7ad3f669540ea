//! Rights of a manager that was removed.
