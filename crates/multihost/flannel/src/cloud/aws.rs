//! Routes in the tables of an Amazon VPC. The host's role needs the permissions that flannel's documentation lists.

use ipnet::IpNet;
use jiff::Timestamp;
use reqwest::{Client, Url};
use roxmltree::{Document, Node};
use serde::Deserialize;
use tracing::{info, warn};

use super::api::{CloudError, Endpoints, Target, json, metadata_client, send, text};
use super::signature::{self, Credentials};

/// The host's network interface that has its address.
struct Interface {
    id: String,
    subnet: String,
    vpc: String,
}

struct Api<'a> {
    client: &'a Client,
    url: String,
    region: String,
    instance: String,
    credentials: Credentials,
}

pub(super) async fn ensure_route(
    client: &Client,
    endpoints: Endpoints,
    tables: &[String],
    target: Target,
) -> Result<(), CloudError> {
    let api = Api::new(client, endpoints).await?;
    let interface = api.interface(target).await?;
    let parameters = [
        ("NetworkInterfaceId", interface.id.as_str()),
        ("SourceDestCheck.Value", "false"),
    ];
    if let Err(error) = api
        .call("ModifyNetworkInterfaceAttribute", &parameters)
        .await
    {
        warn!(%error, interface = interface.id, "cannot disable the source/destination check: do that by hand");
    }
    let tables = match tables {
        [] => vec![api.table_of(&interface).await?],
        tables => tables.to_vec(),
    };
    for table in tables {
        api.ensure_route_in(&table, &interface, target).await?;
    }
    Ok(())
}

impl<'a> Api<'a> {
    /// Asks the instance's metadata service who and where this host is.
    async fn new(client: &'a Client, endpoints: Endpoints) -> Result<Self, CloudError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Identity {
            region: String,
            instance_id: String,
        }
        let metadata = endpoints
            .metadata
            .unwrap_or_else(|| "http://169.254.169.254".to_owned());
        let direct = metadata_client()?;
        let token = direct.put(format!("{metadata}/latest/api/token"));
        let token = text(token.header("x-aws-ec2-metadata-token-ttl-seconds", "300")).await?;
        let get = |path: &str| {
            direct
                .get(format!("{metadata}/latest/{path}"))
                .header("x-aws-ec2-metadata-token", &token)
        };
        let identity: Identity = json(get("dynamic/instance-identity/document")).await?;
        let variable = |name| std::env::var(name).ok();
        let credentials = match (
            variable("AWS_ACCESS_KEY_ID"),
            variable("AWS_SECRET_ACCESS_KEY"),
        ) {
            (Some(id), Some(secret)) => Credentials {
                id,
                secret,
                token: variable("AWS_SESSION_TOKEN"),
            },
            _ => {
                #[derive(Deserialize)]
                #[serde(rename_all = "PascalCase")]
                struct Temporary {
                    access_key_id: String,
                    secret_access_key: String,
                    token: String,
                }
                let path = "meta-data/iam/security-credentials/";
                let role = text(get(path)).await?;
                let role = role
                    .lines()
                    .next()
                    .ok_or(CloudError::Missing("role of this instance"))?;
                let found: Temporary = json(get(&format!("{path}{role}"))).await?;
                Credentials {
                    id: found.access_key_id,
                    secret: found.secret_access_key,
                    token: Some(found.token),
                }
            }
        };
        let domain = if identity.region.starts_with("cn-") {
            "amazonaws.com.cn"
        } else {
            "amazonaws.com"
        };
        let usual = || format!("https://ec2.{}.{domain}", identity.region);
        let url = endpoints.api.unwrap_or_else(usual);
        Ok(Self {
            client,
            url,
            region: identity.region,
            instance: identity.instance_id,
            credentials,
        })
    }

    /// Sends a request and returns the XML of the answer.
    async fn call(
        &self,
        action: &'static str,
        parameters: &[(&str, &str)],
    ) -> Result<String, CloudError> {
        let pairs = [("Action", action), ("Version", "2016-11-15")]
            .into_iter()
            .chain(parameters.iter().copied());
        let url = Url::parse_with_params(&self.url, pairs)
            .map_err(|_| CloudError::Missing("valid endpoint"))?;
        let body = url.query().unwrap_or_default().to_owned();
        let host = match (url.host_str(), url.port()) {
            (Some(host), Some(port)) => format!("{host}:{port}"),
            (host, _) => host.unwrap_or_default().to_owned(),
        };
        let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let headers =
            signature::headers(&self.credentials, &self.region, "ec2", &host, &time, &body);
        let request = self.client.post(&self.url);
        let request = headers.into_iter().fold(request, |request, (name, value)| {
            request.header(name, value)
        });
        let (status, text) = send(request.body(body)).await?;
        match status.is_success() {
            true => Ok(text),
            false => Err(CloudError::Refused(
                action,
                error_of(&text).unwrap_or_else(|| status.to_string()),
            )),
        }
    }

    async fn interface(&self, target: Target) -> Result<Interface, CloudError> {
        let answer = self
            .call("DescribeInstances", &[("InstanceId.1", &self.instance)])
            .await?;
        let document = parse(&answer)?;
        let own = target.address.to_string();
        let has_address = |node: &Node| {
            let mut all = node
                .descendants()
                .filter(|node| node.tag_name().name() == "privateIpAddress");
            all.any(|address| address.text() == Some(&own))
        };
        let found = items(document.root(), "networkInterfaceSet").find(has_address);
        let found = found.ok_or(CloudError::Missing(
            "network interface with this host's address",
        ))?;
        let field =
            |name| value(found, name).ok_or(CloudError::Missing("complete network interface"));
        Ok(Interface {
            id: field("networkInterfaceId")?,
            subnet: field("subnetId")?,
            vpc: field("vpcId")?,
        })
    }

    /// Finds the route table of the interface's subnet: its own one, or else the main one of the VPC.
    async fn table_of(&self, interface: &Interface) -> Result<String, CloudError> {
        let own = [
            ("Filter.1.Name", "association.subnet-id"),
            ("Filter.1.Value.1", interface.subnet.as_str()),
        ];
        let main = [
            ("Filter.1.Name", "association.main"),
            ("Filter.1.Value.1", "true"),
            ("Filter.2.Name", "vpc-id"),
            ("Filter.2.Value.1", interface.vpc.as_str()),
        ];
        for filter in [&own[..], &main] {
            let answer = self.call("DescribeRouteTables", filter).await?;
            let document = parse(&answer)?;
            if let Some(table) = items(document.root(), "routeTableSet").next() {
                return value(table, "routeTableId")
                    .ok_or(CloudError::Missing("id of the route table"));
            }
        }
        Err(CloudError::Missing("route table for this host"))
    }

    async fn ensure_route_in(
        &self,
        table: &str,
        interface: &Interface,
        target: Target,
    ) -> Result<(), CloudError> {
        let answer = self
            .call("DescribeRouteTables", &[("RouteTableId.1", table)])
            .await?;
        let (mut action, mut dead) = (Some("CreateRoute"), Vec::new());
        for route in items(parse(&answer)?.root(), "routeSet") {
            let Some(destination) = value(route, "destinationCidrBlock") else {
                continue;
            };
            let is_dead = value(route, "state").as_deref() == Some("blackhole");
            let is_own = value(route, "networkInterfaceId").as_ref() == Some(&interface.id);
            match destination.parse::<IpNet>() {
                Ok(subnet) if subnet == target.subnet && is_own && !is_dead => action = None,
                Ok(subnet) if subnet == target.subnet => action = Some("ReplaceRoute"),
                // Its host is gone.
                Ok(subnet) if is_dead && target.network.contains(&subnet) => dead.push(destination),
                _ => {}
            }
        }
        for destination in dead {
            info!(
                table,
                destination, "deleting the route of a host that is gone"
            );
            let parameters = [
                ("RouteTableId", table),
                ("DestinationCidrBlock", destination.as_str()),
            ];
            if let Err(error) = self.call("DeleteRoute", &parameters).await {
                warn!(%error, destination, "cannot delete a route");
            }
        }
        if let Some(action) = action {
            let subnet = target.subnet.to_string();
            let parameters = [
                ("RouteTableId", table),
                ("DestinationCidrBlock", subnet.as_str()),
                ("NetworkInterfaceId", interface.id.as_str()),
            ];
            self.call(action, &parameters).await?;
            info!(table, subnet, interface = interface.id, "route added");
        }
        Ok(())
    }
}

fn parse(xml: &str) -> Result<Document<'_>, CloudError> {
    Document::parse(xml).map_err(|_| CloudError::Missing("valid XML"))
}

/// The items of all lists with this name.
fn items<'a, 'd>(node: Node<'a, 'd>, list: &'static str) -> impl Iterator<Item = Node<'a, 'd>> {
    let lists = node
        .descendants()
        .filter(move |node| node.tag_name().name() == list);
    lists.flat_map(|list| list.children().filter(Node::is_element))
}

fn value(node: Node<'_, '_>, name: &str) -> Option<String> {
    let found = node
        .children()
        .find(|child| child.tag_name().name() == name)?;
    found.text().map(str::to_owned)
}

fn error_of(xml: &str) -> Option<String> {
    let document = Document::parse(xml).ok()?;
    let error = document
        .descendants()
        .find(|node| node.tag_name().name() == "Error")?;
    Some(format!(
        "{}: {}",
        value(error, "Code")?,
        value(error, "Message")?
    ))
}
