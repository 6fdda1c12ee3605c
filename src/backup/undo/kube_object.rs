//! The few fields of a stored Kubernetes object that decide whether it may come back.

use prost::Message;
use serde_json::Value;

/// What precedes an object in protobuf. Custom resources are JSON.
const PROTOBUF_MAGIC: &[u8] = b"k8s\0";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KubeObject {
    pub(super) uid: String,
    pub(super) is_being_deleted: bool,
    pub(super) owners: Vec<StoredOwner>,
    /// Of a Service: its cluster IPs and node ports, as people are told them.
    pub(super) addresses: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredEnvelope {
    #[prost(bytes = "vec", tag = "2")]
    pub(super) object: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredObject {
    #[prost(message, optional, tag = "1")]
    pub(super) metadata: Option<StoredMetadata>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredMetadata {
    #[prost(string, tag = "5")]
    pub(super) uid: String,
    #[prost(bytes = "vec", optional, tag = "9")]
    pub(super) deletion_timestamp: Option<Vec<u8>>,
    #[prost(message, repeated, tag = "13")]
    pub(super) owners: Vec<StoredOwner>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct StoredOwner {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "3")]
    pub(super) name: String,
    #[prost(string, tag = "4")]
    pub(super) uid: String,
}

#[derive(Clone, PartialEq, Message)]
struct StoredService {
    #[prost(message, optional, tag = "2")]
    spec: Option<StoredServiceSpec>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredServiceSpec {
    #[prost(message, repeated, tag = "1")]
    ports: Vec<StoredServicePort>,
    #[prost(string, tag = "3")]
    cluster_ip: String,
    #[prost(int32, tag = "12")]
    health_check_node_port: i32,
    #[prost(string, repeated, tag = "18")]
    cluster_ips: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct StoredServicePort {
    #[prost(int32, tag = "5")]
    node_port: i32,
}

impl KubeObject {
    /// `None`: the value is encrypted, or no object.
    pub(super) fn read(value: &[u8], is_service: bool) -> Option<KubeObject> {
        let Some(envelope) = value.strip_prefix(PROTOBUF_MAGIC) else {
            return KubeObject::of_json(&serde_json::from_slice(value).ok()?, is_service);
        };
        let object = StoredEnvelope::decode(envelope).ok()?.object;
        let metadata = StoredObject::decode(&object[..]).ok()?.metadata?;
        let spec = if is_service { StoredService::decode(&object[..]).ok()?.spec } else { None };
        let spec = spec.unwrap_or_default();
        let ports = spec.ports.iter().map(|it| it.node_port).chain([spec.health_check_node_port]);
        let ips = spec.cluster_ips.iter().chain([&spec.cluster_ip]).map(String::as_str);
        Some(KubeObject {
            uid: metadata.uid,
            is_being_deleted: metadata.deletion_timestamp.is_some_and(|time| !time.is_empty()),
            owners: metadata.owners,
            addresses: addresses(ips, ports.map(i64::from)),
        })
    }

    fn of_json(object: &Value, is_service: bool) -> Option<KubeObject> {
        fn items(list: &Value) -> impl Iterator<Item = &Value> {
            list.as_array().into_iter().flatten()
        }
        let (metadata, spec) =
            (&object["metadata"], if is_service { &object["spec"] } else { &Value::Null });
        let ports =
            items(&spec["ports"]).map(|it| &it["nodePort"]).chain([&spec["healthCheckNodePort"]]);
        let ips = items(&spec["clusterIPs"]).chain([&spec["clusterIP"]]).filter_map(Value::as_str);
        let owners = items(&metadata["ownerReferences"]).map(|owner| {
            let text = |field: &str| owner[field].as_str().unwrap_or_default().to_owned();
            StoredOwner { kind: text("kind"), name: text("name"), uid: text("uid") }
        });
        Some(KubeObject {
            uid: metadata["uid"].as_str()?.to_owned(),
            is_being_deleted: metadata["deletionTimestamp"].is_string(),
            owners: owners.collect(),
            addresses: addresses(ips, ports.filter_map(Value::as_i64)),
        })
    }
}

/// A headless Service has the IP `None`.
fn addresses<'a>(
    ips: impl Iterator<Item = &'a str>,
    ports: impl Iterator<Item = i64>,
) -> Vec<String> {
    let ips =
        ips.filter(|ip| !["", "None"].contains(ip)).map(|ip| format!("IP {}", ip.escape_debug()));
    ips.chain(ports.filter(|port| *port != 0).map(|port| format!("node port {port}"))).collect()
}
