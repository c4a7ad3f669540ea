//! Limits of the ports and sockets that the daemon listens on.
