//! Turns the ids that `docker` takes into names, for commands that match by name.

use anyhow::Result;
use api_client::optional;
use clap::ArgMatches;
use encodings::{percent, printable};
use serde_json::Value;

use super::client::request;

/// A shorter word, such as `db`, is too likely to be the start of some id by chance.
const MIN_ID: usize = 4;

/// The path that inspects a kind of object, and the place of the name in the answer.
pub type Kind = (&'static str, &'static str);

pub const NETWORKS: [Kind; 1] = [("/networks/REFERENCE", "/Name")];
pub const WORKLOADS: [Kind; 2] = [
    ("/services/REFERENCE", "/Spec/Name"),
    ("/containers/REFERENCE/json", "/Name"),
];

/// Returns the name of the first such object that the daemon finds for `reference`.
pub fn name_of(matches: &ArgMatches, kinds: &[Kind], reference: &str) -> Result<Option<String>> {
    if reference.len() < MIN_ID {
        return Ok(None);
    }
    for (path, pointer) in kinds {
        let path = path.replace("REFERENCE", &percent::encode(reference.trim_prefix('/')));
        if let Some(body) = optional(request(matches, "GET", &path))? {
            let object: Value = serde_json::from_slice(&body)?;
            let name = object.pointer(pointer).and_then(Value::as_str);
            return Ok(name.map(|name| name.trim_prefix('/').to_owned()));
        }
    }
    Ok(None)
}

/// Like [`name_of`], where `reference` may well be a name. A user who may not inspect objects can still use that.
pub fn name_or_warning(matches: &ArgMatches, kinds: &[Kind], reference: &str) -> Option<String> {
    name_of(matches, kinds, reference).unwrap_or_else(|error| {
        let text =
            format!("Taking {reference} for a name, because its lookup as an id failed: {error:#}");
        eprintln!("{}", printable(&text));
        None
    })
}
