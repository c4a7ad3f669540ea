//! Applies a CA's name constraints to the alternative names of the certificates below it.

use std::mem::discriminant;

use x509_parser::prelude::GeneralName::{self, DNSName, IPAddress, RFC822Name, URI};
use x509_parser::prelude::{GeneralSubtree, X509Certificate};

const MAX_COMPARISONS: usize = 10_000;

/// Whether the CA's constraints allow all names. A name that cannot be compared is not allowed.
pub fn allow(ca: &X509Certificate<'_>, below: &[&X509Certificate<'_>]) -> bool {
    let extension = match ca.name_constraints() {
        Ok(Some(extension)) => extension,
        Ok(None) => return true,
        Err(_) => return false,
    };
    let permitted = extension.value.permitted_subtrees.as_deref().unwrap_or(&[]);
    let excluded = extension.value.excluded_subtrees.as_deref().unwrap_or(&[]);
    let mut names = Vec::new();
    for certificate in below {
        match certificate.subject_alternative_name() {
            Ok(Some(found)) => names.extend(&found.value.general_names),
            Ok(None) => {}
            Err(_) => return false,
        }
    }
    let count = permitted.len() + excluded.len();
    if count == 0 || count.saturating_mul(names.len()) > MAX_COMPARISONS {
        return false;
    }
    let is_understood = |tree: &GeneralSubtree<'_>| match tree.base {
        DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_) => true,
        GeneralName::Invalid(..) => false,
        _ => !extension.critical,
    };
    permitted.iter().chain(excluded).all(is_understood)
        && names
            .iter()
            .all(|name| is_allowed(name, permitted, excluded))
}

fn is_allowed(
    name: &GeneralName<'_>,
    permitted: &[GeneralSubtree<'_>],
    excluded: &[GeneralSubtree<'_>],
) -> bool {
    let compare = |trees: &[GeneralSubtree<'_>]| -> Option<Vec<bool>> {
        let bases = trees.iter().map(|tree| &tree.base);
        let of_kind = bases.filter(|base| discriminant(*base) == discriminant(name));
        of_kind.map(|base| is_within(name, base)).collect()
    };
    !matches!(name, GeneralName::Invalid(..))
        && compare(permitted).is_some_and(|found| found.is_empty() || found.contains(&true))
        && compare(excluded).is_some_and(|found| !found.contains(&true))
        && !excluded
            .iter()
            .any(|tree| is_wildcard_for(name, &tree.base))
}

/// Returns `None` if the two cannot be compared.
fn is_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<bool> {
    match (name, base) {
        (DNSName(name), DNSName(domain)) => is_in_domain(name, domain),
        (RFC822Name(name), RFC822Name(domain)) if !domain.contains('@') => {
            is_in_domain(name.rsplit_once('@')?.1, domain)
        }
        (IPAddress(address), IPAddress(range)) if matches!(range.len(), 8 | 32) => {
            let (network, mask) = range.split_at(range.len() / 2);
            let is_same = |i: usize| (address[i] ^ network[i]) & mask[i] == 0;
            Some(address.len() == mask.len() && (0..mask.len()).all(is_same))
        }
        _ => None,
    }
}

/// A domain with a leading dot stands only for its subdomains.
fn is_in_domain(name: &str, domain: &str) -> Option<bool> {
    if name.len().max(domain.len()) > 255 || name.ends_with('.') || domain.ends_with('.') {
        return None;
    }
    let name = name.to_ascii_lowercase();
    let Some(rest) = name.strip_suffix(&domain.to_ascii_lowercase()) else {
        return Some(false);
    };
    Some(domain.is_empty() || domain.starts_with('.') || rest.is_empty() || rest.ends_with('.'))
}

fn is_wildcard_for(name: &GeneralName<'_>, base: &GeneralName<'_>) -> bool {
    let (DNSName(name), DNSName(base)) = (name, base) else {
        return false;
    };
    let parents = name.strip_prefix("*.").zip(base.split_once('.'));
    parents.is_some_and(|(parent, (_, other))| parent.eq_ignore_ascii_case(other))
}
