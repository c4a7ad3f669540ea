//! The fields of BuildKit's and containerd's protobuf messages that are read or written here.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

pub type Attributes = BTreeMap<String, String>;

#[derive(Clone, Message)]
pub struct SolveRequest {
    #[prost(string, tag = "1")]
    pub reference: String,
    /// The only exporter of clients before BuildKit 0.13.
    #[prost(string, tag = "3")]
    pub old_exporter: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub old_exporter_attributes: Attributes,
    #[prost(string, tag = "5")]
    pub session: String,
    #[prost(string, tag = "6")]
    pub frontend: String,
    #[prost(btree_map = "string, string", tag = "7")]
    pub frontend_attributes: Attributes,
    #[prost(message, optional, tag = "8")]
    pub cache: Option<CacheOptions>,
    #[prost(string, repeated, tag = "9")]
    pub entitlements: Vec<String>,
    #[prost(message, optional, tag = "12")]
    pub policy: Option<Policy>,
    #[prost(message, repeated, tag = "13")]
    pub exporters: Vec<Exporter>,
    #[prost(string, tag = "15")]
    pub policy_session: String,
}

/// The tags of the exporters in [`SolveRequest`].
pub const EXPORTER_TAGS: [u32; 3] = [3, 4, 13];

#[derive(Clone, PartialEq, Message)]
pub struct Exporter {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub attributes: Attributes,
}

#[derive(Clone, Message)]
pub struct CacheOptions {
    #[prost(message, repeated, tag = "4")]
    pub exports: Vec<Exporter>,
}

#[derive(Clone, Message)]
pub struct SolveResponse {
    #[prost(btree_map = "string, string", tag = "1")]
    pub exported: Attributes,
}

#[derive(Clone, Message)]
pub struct Policy {
    #[prost(message, repeated, tag = "2")]
    pub rules: Vec<Rule>,
}

#[derive(Clone, Message)]
pub struct Rule {
    #[prost(int32, tag = "1")]
    pub action: i32,
    /// `*` in it matches any text.
    #[prost(message, optional, tag = "2")]
    pub selector: Option<Text>,
    /// Its `kind` is the new identifier.
    #[prost(message, optional, tag = "3")]
    pub update: Option<Exporter>,
}

pub const CONVERT: i32 = 2;

/// Any message whose first field is a string: `StatusRequest`, `InfoRequest`, `CredentialsRequest` …
#[derive(Clone, Message)]
pub struct Text {
    #[prost(string, tag = "1")]
    pub text: String,
}

/// `ListWorkersResponse`, with each `WorkerRecord` unread.
#[derive(Clone, Message)]
pub struct Workers {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub records: Vec<Vec<u8>>,
}

/// `BytesMessage`.
#[derive(Clone, Message)]
pub struct Data {
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
}

#[derive(Clone, Message)]
pub struct HealthResponse {
    #[prost(int32, tag = "1")]
    pub status: i32,
}

pub const SERVING: i32 = 1;

#[derive(Clone, Message)]
pub struct CredentialsResponse {
    #[prost(string, tag = "1")]
    pub username: String,
    #[prost(string, tag = "2")]
    pub secret: String,
}

#[derive(Clone, Message)]
pub struct InfoResponse {
    #[prost(message, optional, tag = "1")]
    pub info: Option<Info>,
}

#[derive(Clone, Message)]
pub struct Info {
    #[prost(string, tag = "1")]
    pub digest: String,
    #[prost(uint64, tag = "2")]
    pub size: u64,
}

#[derive(Clone, Message)]
pub struct ReadRequest {
    #[prost(string, tag = "1")]
    pub digest: String,
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    /// 0 for all the rest.
    #[prost(uint64, tag = "3")]
    pub size: u64,
}

#[derive(Clone, Message)]
pub struct ReadResponse {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

#[derive(Clone, Message)]
pub struct WriteRequest {
    #[prost(int32, tag = "1")]
    pub action: i32,
    /// `layer-sha256:…`, `config-sha256:…` …
    #[prost(string, tag = "2")]
    pub reference: String,
    #[prost(string, tag = "4")]
    pub expected: String,
    #[prost(bytes = "bytes", tag = "6")]
    pub data: Bytes,
}

pub const COMMIT: i32 = 2;

#[derive(Clone, Message)]
pub struct WriteResponse {
    #[prost(int32, tag = "1")]
    pub action: i32,
    #[prost(uint64, tag = "4")]
    pub offset: u64,
    #[prost(string, tag = "6")]
    pub digest: String,
}
