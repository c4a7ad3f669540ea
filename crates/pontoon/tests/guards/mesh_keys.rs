//! A mesh's password and packet keys.
