//! Parsers that fuzz targets call. They are not part of the crate's interface.

use crate::model::interface_options;

/// Splits `net.ipv4.conf.IFNAME.log_martians=1` into its parts.
pub fn sysctl(text: &str) -> Option<[&str; 3]> {
    interface_options::parse_sysctl(text)
}
