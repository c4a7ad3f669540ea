//! Small servers that speak the clouds' APIs.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use reqwest::{Client, Url};
use serde_json::{Value, json};

use super::signature::{Credentials, headers};
use super::{Endpoints, Target, aws, gce};

async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
    address.to_string()
}

fn target() -> Target {
    Target {
        network: "10.5.0.0/16".parse().unwrap(),
        subnet: "10.5.7.0/24".parse().unwrap(),
        address: "172.31.0.7".parse().unwrap(),
    }
}

/// A route table: the network interface of each destination, or `None` where its host is gone.
type Table = Arc<Mutex<BTreeMap<String, Option<String>>>>;

async fn ec2(State(table): State<Table>, sent: HeaderMap, body: String) -> Response {
    let header = |name: &str| {
        sent.get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };
    let credentials = Credentials {
        id: "AKID".into(),
        secret: "secret".into(),
        token: Some("session".into()),
    };
    let expected = headers(
        &credentials,
        "eu-central-1",
        "ec2",
        header("host"),
        header("x-amz-date"),
        &body,
    );
    for (name, value) in expected {
        assert_eq!(header(name), value);
    }
    let query = Url::parse(&format!("http://x/?{body}")).unwrap();
    let query: BTreeMap<String, String> = query.query_pairs().into_owned().collect();
    let value = |name: &str| query.get(name).cloned();
    let mut table = table.lock().unwrap();
    let destination = value("DestinationCidrBlock").unwrap_or_default();
    let answer = match query["Action"].as_str() {
        "DescribeInstances" => {
            assert_eq!(query["InstanceId.1"], "i-7");
            "<item><networkInterfaceId>eni-0</networkInterfaceId><privateIpAddressesSet><item><privateIpAddress>172.31.9.9</privateIpAddress></item></privateIpAddressesSet></item>\
             <item><networkInterfaceId>eni-7</networkInterfaceId><subnetId>subnet-1</subnetId><vpcId>vpc-1</vpcId><privateIpAddress>172.31.0.7</privateIpAddress></item>"
        }
        .to_owned(),
        "ModifyNetworkInterfaceAttribute" => {
            assert_eq!((query["NetworkInterfaceId"].as_str(), query["SourceDestCheck.Value"].as_str()), ("eni-7", "false"));
            String::new()
        }
        // The subnet has no table of its own.
        "DescribeRouteTables" if value("Filter.1.Name").as_deref() == Some("association.subnet-id") => String::new(),
        "DescribeRouteTables" => {
            let routes: String = table
                .iter()
                .map(|(destination, interface)| {
                    let state = if interface.is_some() { "active" } else { "blackhole" };
                    let interface = interface.clone().unwrap_or_else(|| "eni-gone".into());
                    format!("<item><destinationCidrBlock>{destination}</destinationCidrBlock><networkInterfaceId>{interface}</networkInterfaceId><state>{state}</state></item>")
                })
                .collect();
            format!("<item><routeTableId>rtb-1</routeTableId><routeSet>{routes}</routeSet></item>")
        }
        "DeleteRoute" => {
            table.remove(&destination).unwrap();
            String::new()
        }
        action @ ("CreateRoute" | "ReplaceRoute") => {
            if table.contains_key(&destination) != (action == "ReplaceRoute") {
                let error = "<Response><Errors><Error><Code>RouteAlreadyExists</Code><Message>no</Message></Error></Errors></Response>";
                return (StatusCode::BAD_REQUEST, error).into_response();
            }
            table.insert(destination, value("NetworkInterfaceId"));
            String::new()
        }
        other => panic!("{other}"),
    };
    let set = if query["Action"] == "DescribeInstances" {
        "networkInterfaceSet"
    } else {
        "routeTableSet"
    };
    format!("<?xml version=\"1.0\"?><Response xmlns=\"http://ec2.amazonaws.com/doc/2016-11-15/\"><{set}>{answer}</{set}></Response>").into_response()
}

#[tokio::test]
async fn aws_routes_the_subnet_to_this_host() {
    let route = |destination: &str, interface: Option<&str>| {
        (destination.to_owned(), interface.map(str::to_owned))
    };
    let table: Table = Arc::new(Mutex::new(BTreeMap::from([
        route("172.31.0.0/16", Some("local")),
        route("10.5.1.0/24", Some("eni-1")),
        route("10.5.2.0/24", None),
        route("10.9.2.0/24", None),
    ])));
    let role = "/latest/meta-data/iam/security-credentials/";
    let router = Router::new()
        .route("/latest/api/token", put(async || "token"))
        .route(
            "/latest/dynamic/instance-identity/document",
            get(async |sent: HeaderMap| {
                assert_eq!(sent["x-aws-ec2-metadata-token"], "token");
                json!({"region": "eu-central-1", "instanceId": "i-7"}).to_string()
            }),
        )
        .route(role, get(async || "flannel"))
        .route(
            &format!("{role}flannel"),
            get(async || {
                json!({"AccessKeyId": "AKID", "SecretAccessKey": "secret", "Token": "session"})
                    .to_string()
            }),
        )
        .route("/", post(ec2))
        .with_state(table.clone());
    let url = format!("http://{}", serve(router).await);
    let endpoints = Endpoints {
        metadata: Some(url.clone()),
        api: Some(url),
    };
    let expected = BTreeMap::from([
        route("172.31.0.0/16", Some("local")),
        route("10.5.1.0/24", Some("eni-1")),
        route("10.5.7.0/24", Some("eni-7")),
        // Outside of the cluster's network.
        route("10.9.2.0/24", None),
    ]);
    // There is no route, it is there, it leads to another host, and that host is gone.
    for former in [None, None, Some(Some("eni-1")), Some(None)] {
        if let Some(interface) = former {
            table
                .lock()
                .unwrap()
                .extend([route("10.5.7.0/24", interface)]);
        }
        aws::ensure_route(&Client::new(), endpoints.clone(), &[], target())
            .await
            .unwrap();
        assert_eq!(*table.lock().unwrap(), expected);
    }
}

type Routes = Arc<Mutex<BTreeMap<String, Value>>>;

#[tokio::test]
async fn gce_routes_the_subnet_to_this_host() {
    const PROJECT: &str = "/compute/v1/projects/demo/global";
    let routes = Routes::default();
    let router = Router::new()
        .route(
            "/computeMetadata/v1/{*path}",
            get(async |Path(path): Path<String>, sent: HeaderMap| {
                assert_eq!(sent["metadata-flavor"], "Google");
                match path.as_str() {
                    "project/project-id" => "demo",
                    "instance/zone" => "projects/123/zones/europe-west3-a",
                    "instance/name" => "h7",
                    "instance/network-interfaces/0/network" => "projects/123/networks/default",
                    "instance/service-accounts/default/token" => {
                        r#"{"access_token":"secret","expires_in":3000}"#
                    }
                    other => panic!("{other}"),
                }
                .to_owned()
            }),
        )
        .route(
            &format!("{PROJECT}/routes/{{name}}"),
            get(
                async |State(routes): State<Routes>, Path(name): Path<String>| match routes
                    .lock()
                    .unwrap()
                    .get(&name)
                {
                    Some(route) => route.to_string().into_response(),
                    None => StatusCode::NOT_FOUND.into_response(),
                },
            )
            .delete(
                async |State(routes): State<Routes>, Path(name): Path<String>| {
                    routes.lock().unwrap().remove(&name).unwrap();
                    r#"{"name":"op-1","status":"RUNNING"}"#
                },
            ),
        )
        .route(
            &format!("{PROJECT}/routes"),
            post(
                async |State(routes): State<Routes>, sent: HeaderMap, body: String| {
                    assert_eq!(sent["authorization"], "Bearer secret");
                    let route: Value = serde_json::from_str(&body).unwrap();
                    routes
                        .lock()
                        .unwrap()
                        .insert(route["name"].as_str().unwrap().to_owned(), route);
                    r#"{"name":"op-2","status":"DONE"}"#
                },
            ),
        )
        .route(
            &format!("{PROJECT}/operations/op-1"),
            get(async || r#"{"name":"op-1","status":"DONE"}"#),
        )
        .with_state(routes.clone());
    let host = serve(router).await;
    let endpoints = Endpoints {
        metadata: Some(host.clone()),
        api: Some(format!("http://{host}/compute/v1/")),
    };
    for _ in 0..2 {
        gce::ensure_route(&Client::new(), endpoints.clone(), target())
            .await
            .unwrap();
        let mut routes = routes.lock().unwrap();
        let route = routes.get_mut("flannel-10-5-7-0-24").unwrap();
        assert_eq!(route["destRange"], "10.5.7.0/24");
        let next = route["nextHopInstance"].as_str().unwrap();
        assert!(
            next.ends_with("/projects/demo/zones/europe-west3-a/instances/h7"),
            "{next}"
        );
        // The next time, it leads to another host.
        route["nextHopInstance"] =
            "https://x/projects/demo/zones/europe-west3-a/instances/h1".into();
    }
}

#[tokio::test]
async fn a_throttled_request_is_sent_again() {
    let answers = Arc::new(Mutex::new(vec![
        (StatusCode::FORBIDDEN, "no rights"),
        (StatusCode::FORBIDDEN, r#"{"reason": "rateLimitExceeded"}"#),
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "<Code>RequestLimitExceeded</Code>",
        ),
    ]));
    let router = Router::new().route(
        "/",
        get(async move || answers.lock().unwrap().pop().unwrap()),
    );
    let request = super::api::metadata_client()
        .unwrap()
        .get(format!("http://{}", serve(router).await));
    assert_eq!(super::api::send(request).await.unwrap().1, "no rights");
}
