//! Decides which service a name in a rule means.
//!
//! | in a rule of the stack `shop` | means |
//! |---|---|
//! | `app` | `shop_app` |
//! | `blog_app` | `shop_blog_app`, or the service `app` of the stack `blog` |
//! | `/app` | the service whose whole name is `app` |
//!
//! The meaning does not depend on which services exist. Otherwise a stranger would get the rights
//! of a service while that is away.

use peers::Identity;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ServiceName {
    /// The name as it was written, without a slash.
    pub written: String,
    /// The name with the rule's stack before it, if it has one.
    pub full: String,
    stack: String,
}

impl ServiceName {
    pub fn new(name: &str, stack: &str) -> Self {
        let written = name.trim_start_matches('/');
        let full = if stack.is_empty() || name.starts_with('/') {
            written.to_owned()
        } else {
            format!("{stack}_{name}")
        };
        Self {
            written: written.into(),
            full,
            stack: stack.into(),
        }
    }

    /// Says how to name the service that has the written name and does not match.
    pub fn hint(&self) -> String {
        let Self { written, full, .. } = self;
        format!(
            "\"service {written}\" means {full}, which was not found: write \"service /{written}\" for the service of no stack"
        )
    }

    pub fn matches(&self, peer: &Identity) -> bool {
        peer.service == self.full
            || (peer.service == self.written && !needs_slash(peer, &self.stack))
    }
}

/// Whether a rule of `stack` would take the name of the peer's service for a short name.
fn needs_slash(peer: &Identity, stack: &str) -> bool {
    let rest = peer.service.strip_prefix(&peer.stack);
    let names_its_stack = !peer.stack.is_empty() && rest.is_some_and(|rest| rest.starts_with('_'));
    !stack.is_empty() && peer.stack != stack && !names_its_stack
}

/// Returns the words by which a rule of `stack` names the peer's service.
pub fn name_service(peer: &Identity, stack: &str) -> String {
    let slash = if needs_slash(peer, stack) { "/" } else { "" };
    format!("service {slash}{}", peer.service)
}

/// Finds the stack of a service whose labels are unknown, or returns an empty name.
/// `docker stack deploy` makes the short name an alias on each network.
pub fn stack_by_aliases<'a>(service: &'a str, aliases: &[String]) -> &'a str {
    let stack = |alias: &String| service.strip_suffix(alias.as_str())?.strip_suffix('_');
    aliases.iter().rev().find_map(stack).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_name_means_only_the_own_stacks_service() {
        let peers = [
            ("shop_app", "shop"),
            ("blog_app", "blog"),
            ("app", ""),
            ("my_app", ""),
        ];
        let peers = peers.map(|(service, stack)| Identity {
            service: service.into(),
            stack: stack.into(),
            ..Identity::default()
        });
        for (written, stack, meant) in [
            ("app", "shop", "shop_app"),
            ("shop_app", "shop", "shop_app"),
            ("blog_app", "shop", "blog_app"),
            ("my_app", "shop", ""),
            ("/app", "shop", "app"),
            ("app", "", "app"),
            ("shop_app", "", "shop_app"),
        ] {
            let name = ServiceName::new(written, stack);
            let matching = peers.iter().filter(|peer| name.matches(peer));
            let found: String = matching.map(|peer| peer.service.as_str()).collect();
            assert_eq!(found, meant, "{written} in {stack}");
        }
        assert_eq!(name_service(&peers[1], "shop"), "service blog_app");
        assert_eq!(name_service(&peers[2], "shop"), "service /app");
        assert_eq!(stack_by_aliases("a_b_c", &["c".into(), "b_c".into()]), "a");
    }
}
