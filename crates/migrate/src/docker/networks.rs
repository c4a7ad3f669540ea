//! Networks, from libnetwork's database.

use std::collections::BTreeMap;
use std::path::Path;

use engine_types::Result;
use serde::Deserialize;
use serde_json::Value;

use super::bolt::Bucket;
use super::files;

pub const DATABASE: &str = "network/files/local-kv.db";

type Texts = Option<BTreeMap<String, String>>;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Network {
    pub id: String,
    pub name: String,
    #[serde(rename = "networkType")]
    pub driver: String,
    pub created: String,
    pub internal: bool,
    pub attachable: bool,
    pub config_only: bool,
    pub config_from: String,
    #[serde(rename = "enableIPv4")]
    pub enable_ipv4: Option<bool>,
    #[serde(rename = "enableIPv6")]
    pub enable_ipv6: bool,
    pub labels: Texts,
    pub ipam_type: String,
    pub ipam_options: Texts,
    pub addr_space: String,
    #[serde(skip)]
    pub options: BTreeMap<String, String>,
    /// As the user asked for them. A subnet is empty where Docker was to choose.
    #[serde(skip)]
    pub requested: Vec<Subnet>,
    /// As they were allocated. Addresses have prefix lengths.
    #[serde(skip)]
    pub subnets: Vec<Subnet>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Subnet {
    #[serde(alias = "PreferredPool")]
    pub pool: String,
    pub sub_pool: String,
    pub gateway: String,
    pub aux_addresses: Texts,
    /// The IPAM driver's id.
    #[serde(skip)]
    pub id: String,
}

/// The networks of this host alone.
pub fn networks(root: &Path) -> Result<Vec<Network>> {
    let file = root.join(DATABASE);
    let mut found = Vec::new();
    for (key, value) in Bucket::read(&file, &["libnetwork"])?.values {
        if key.starts_with("docker/network/v1.0/network/") {
            // A version number comes first.
            let network = parse(value.get(8..).unwrap_or_default());
            found.extend(network.map_err(|e| files::failed(&file, format!("{key}: {e}")))?);
        }
    }
    Ok(found)
}

fn parse(json: &[u8]) -> serde_json::Result<Option<Network>> {
    let record: Value = serde_json::from_slice(json)?;
    if record["scope"] != "local" || record["inDelete"] == true || record["dynamic"] == true {
        return Ok(None);
    }
    // Parts of the record are JSON inside strings.
    let text = |value: &'_ Value| value.as_str().unwrap_or("null").to_owned();
    let list = |key: String| serde_json::from_str::<Option<Vec<Value>>>(&text(&record[key]));
    let mut network = Network::deserialize(&record)?;
    network.options =
        Texts::deserialize(&record["generic"]["com.docker.network.generic"])?.unwrap_or_default();
    for family in ["V4", "V6"] {
        for config in list(format!("ipam{family}Config"))?.unwrap_or_default() {
            network.requested.push(Subnet::deserialize(config)?);
        }
        for info in list(format!("ipam{family}Info"))?.unwrap_or_default() {
            network.subnets.push(Subnet {
                id: text(&info["PoolID"]),
                ..serde_json::from_str(&text(&info["IPAMData"]))?
            });
        }
    }
    Ok(Some(network))
}
