//! What the fields of each kind of object mean for an undelete. Their numbers are those of
//! Kubernetes' protobuf messages.

use xxhash_rust::xxh3::xxh3_64;

use super::field::StoredField;
use super::kube_object::{KubeObject, OwnerReference};
use super::registry::{API_SERVICES, CLAIMS, DEFINITIONS, ENDPOINTS, NODES, SERVICES, VOLUMES};
use super::registry::{KubeRegistry, ObjectKey, WEBHOOKS};

/// Controllers that are part of Kubernetes, and replace what they own. A Node owns static pods.
const CONTROLLERS: [(&str, &str); 10] = [
    ("apps/v1", "DaemonSet"),
    ("apps/v1", "Deployment"),
    ("apps/v1", "ReplicaSet"),
    ("apps/v1", "StatefulSet"),
    ("batch/v1", "CronJob"),
    ("batch/v1", "Job"),
    ("v1", "Endpoints"),
    ("v1", "Node"),
    ("v1", "ReplicationController"),
    ("v1", "Service"),
];
/// Fields of a status by which custom resources say that they have ended. The first two are those
/// of workflows, which are deleted all the time.
const END_TIMES: [&str; 4] = ["completionTime", "finishedAt", "completionTimestamp", "stoppedAt"];

/// How far some work is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WorkProgress {
    /// For a volume: its disk is being deleted.
    pub(super) is_finished: bool,
    /// It changes whenever a part of the work is done.
    pub(super) stage: u64,
}

/// Another object without which an object does harm, or is deleted.
pub(super) struct Prerequisite<'a> {
    pub(super) key: ObjectKey<'a>,
    /// Empty if any object of that name will do.
    pub(super) uid: &'a str,
    pub(super) consequence: &'static str,
}

impl Prerequisite<'_> {
    /// What its absence means.
    pub(super) fn absence(&self, registry: &KubeRegistry) -> String {
        let name = registry.name(&registry.key(self.key));
        format!("{name} is gone or was created again, so {}", self.consequence)
    }
}

impl ObjectKey<'_> {
    /// Whether each such object only records the present, and is made again when it is missing.
    pub(super) fn is_transient(&self) -> bool {
        let resources = [
            "certificatesigningrequests",
            "csistoragecapacities",
            "events",
            "ipaddresses",
            "leases",
            "resourceslices",
            "volumeattachments",
        ];
        resources.contains(&self.resource)
            || (self.resource, self.name) == ("configmaps", "kube-root-ca.crt")
    }

    /// Whether an empty new one in its place loses something.
    pub(super) fn is_data(&self) -> bool {
        ["configmaps", "secrets", CLAIMS].contains(&self.resource)
    }
}

impl KubeObject<'_> {
    /// Its controller, if that is a part of Kubernetes.
    pub(super) fn built_in_controller(&self) -> Option<OwnerReference<'_>> {
        self.owners()
            .find(|it| it.is_controller && CONTROLLERS.contains(&(it.api_version, it.kind)))
    }

    /// Whether a controller replaces it. The old one would bring outdated addresses along, and an
    /// old pod would go to its node without the scheduler.
    pub(super) fn is_made_again(&self) -> bool {
        match self.key.resource {
            "pods" | "endpointslices" => self.built_in_controller().is_some(),
            ENDPOINTS => {
                let trigger = self.annotation("endpoints.kubernetes.io/last-change-trigger-time");
                !self.label("endpoints.kubernetes.io/managed-by").is_empty() || !trigger.is_empty()
            }
            API_SERVICES => !self.label("kube-aggregator.kubernetes.io/automanaged").is_empty(),
            _ => self.key.is_transient(),
        }
    }

    /// Whether its controller keeps a few of them, and deletes the oldest.
    pub(super) fn is_history(&self) -> bool {
        ["controllerrevisions", "jobs", "replicasets"].contains(&self.key.resource)
            && self.built_in_controller().is_some()
    }

    /// Whether it is meant to run only once, or once for each time of its schedule.
    pub(super) fn runs_once(&self) -> bool {
        match self.key.resource {
            "pods" => ["Never", "OnFailure"].contains(&self.spec().get(3, "restartPolicy").text()),
            resource => ["cronjobs", "jobs"].contains(&resource),
        }
    }

    /// Whether Kubernetes deletes it some time after it has finished.
    pub(super) fn expires(&self) -> bool {
        self.key.resource == "jobs"
            && (self.spec().get(8, "ttlSecondsAfterFinished").is_set() || self.is_history())
    }

    /// Whether it is finished work, whose deletion is no surprise.
    pub(super) fn is_spent(&self) -> bool {
        match self.key.resource {
            "jobs" | "pods" => self.progress().is_finished,
            _ => self.key.is_custom() && self.has_any_of(&END_TIMES[..2]),
        }
    }

    fn has_any_of(&self, fields: &[&str]) -> bool {
        fields.iter().any(|name| self.status().get(0, name).is_set())
    }

    fn has_condition(&self, names: &[&str]) -> bool {
        self.status().all(1, "conditions").any(|condition| {
            names.contains(&condition.get(1, "type").text())
                && condition.get(2, "status").text() == "True"
        })
    }

    pub(super) fn progress(&self) -> WorkProgress {
        let (status, phase) = (self.status(), self.status().get(1, "phase").text());
        let (is_finished, stage) = match self.key.resource {
            "jobs" => {
                let ends = ["Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"];
                let uncounted =
                    status.get(8, "uncountedTerminatedPods").all(1, "succeeded").count();
                (self.has_condition(&ends), status.get(5, "succeeded").number() + uncounted as u64)
            }
            "cronjobs" => {
                let time = status.get(4, "lastScheduleTime");
                (false, time.get(1, "").number() ^ xxh3_64(time.text().as_bytes()))
            }
            "pods" => (["Failed", "Succeeded"].contains(&phase), 0),
            VOLUMES => (phase == "Released" && self.is_reclaimed_by_deletion(), 0),
            _ if self.key.is_custom() => {
                let has_succeeded = ["completed", "succeeded"].contains(&&phase.to_lowercase()[..])
                    || self.has_condition(&["Complete", "Succeeded"]);
                (has_succeeded || self.has_any_of(&END_TIMES), 0)
            }
            _ => (false, 0),
        };
        WorkProgress { is_finished, stage }
    }

    fn is_reclaimed_by_deletion(&self) -> bool {
        ["Delete", "Recycle"].contains(&self.spec().get(5, "persistentVolumeReclaimPolicy").text())
    }

    /// Of a StatefulSet: whether going to it from another version deletes claims.
    pub(super) fn deletes_claims_of(&self, other: &KubeObject<'_>) -> bool {
        let replicas = |set: &KubeObject<'_>| set.spec().get(1, "replicas").number();
        let policy = self.spec().get(10, "persistentVolumeClaimRetentionPolicy");
        self.key.resource == "statefulsets"
            && policy.get(2, "whenScaled").text() == "Delete"
            && replicas(self) < replicas(other)
    }

    /// Of a volume: the claim for which it is reserved, and its UID.
    pub(super) fn claim(&self) -> Option<(ObjectKey<'_>, &str)> {
        let claim = self.spec().get(4, "claimRef");
        let (namespace, name) = (claim.get(2, "namespace").text(), claim.get(3, "name").text());
        let key = ObjectKey { resource: CLAIMS, namespace, name };
        (!name.is_empty()).then(|| (key, claim.get(4, "uid").text()))
    }

    /// Of a claim: the volume to which it is bound.
    pub(super) fn volume(&self) -> Option<ObjectKey<'_>> {
        let name = self.spec().get(3, "volumeName").text();
        let key = ObjectKey { resource: VOLUMES, namespace: "", name };
        (self.key.resource == CLAIMS && !name.is_empty()).then_some(key)
    }

    pub(super) fn prerequisites(&self) -> Vec<Prerequisite<'_>> {
        fn service<'a>(reference: StoredField<'a>, consequence: &'static str) -> Prerequisite<'a> {
            let (namespace, name) = (reference.get(1, "namespace"), reference.get(2, "name"));
            let key =
                ObjectKey { resource: SERVICES, namespace: namespace.text(), name: name.text() };
            Prerequisite { key, uid: "", consequence }
        }
        let mut all = match self.key.resource {
            "pods" => {
                let name = self.spec().get(10, "nodeName").text();
                let key = ObjectKey { resource: NODES, namespace: "", name };
                vec![Prerequisite { key, uid: "", consequence: "it could not run" }]
            }
            "secrets" if self.root().get(3, "type").text().ends_with("/service-account-token") => {
                let name = self.annotation("kubernetes.io/service-account.name");
                let key = ObjectKey { resource: "serviceaccounts", name, ..self.key };
                let uid = self.annotation("kubernetes.io/service-account.uid");
                vec![Prerequisite { key, uid, consequence: "Kubernetes would delete it" }]
            }
            VOLUMES if self.is_reclaimed_by_deletion() => {
                let consequence = "Kubernetes would delete its disk";
                let bound = self.claim().filter(|(_, uid)| !uid.is_empty());
                Vec::from_iter(bound.map(|(key, uid)| Prerequisite { key, uid, consequence }))
            }
            DEFINITIONS => {
                // The first form is that of the beta version, in which definitions are stored.
                let conversion = self.spec().get(9, "conversion");
                let clients = [
                    conversion.get(2, "webhookClientConfig"),
                    conversion.get(0, "webhook").get(0, "clientConfig"),
                ];
                let consequence = "the resource could not be listed, nor any namespace be deleted";
                clients.map(|client| service(client.get(1, "service"), consequence)).into()
            }
            API_SERVICES => {
                vec![service(self.spec().get(1, "service"), "the discovery of APIs would fail")]
            }
            resource if WEBHOOKS.contains(&resource) => {
                let hooks = self.root().all(2, "webhooks");
                let services = hooks.map(|hook| hook.get(2, "clientConfig").get(1, "service"));
                services.map(|it| service(it, "requests to the API server would fail")).collect()
            }
            _ => Vec::new(),
        };
        all.retain(|it| !it.key.name.is_empty());
        all
    }

    /// What the cluster gives to only one object of this resource, in words for people.
    pub(super) fn holdings(&self) -> Vec<String> {
        let (spec, status) = (self.spec(), self.status());
        let mut all = match self.key.resource {
            SERVICES => self.service_addresses(),
            "pods" if !self.progress().is_finished => self.pod_addresses(),
            NODES => {
                let ranges = spec.all(7, "podCIDRs").chain([spec.get(1, "podCIDR")]);
                described("pod network", ranges).collect()
            }
            VOLUMES => {
                let disk = spec.inline(2).get(22, "csi");
                let what = format!("{} disk", disk.get(1, "driver").text());
                described(&what, disk.all(2, "volumeHandle")).collect()
            }
            "resourceclaims" => {
                let devices = status.get(1, "allocation").get(1, "devices").all(1, "results");
                let is_shared = |it: &StoredField<'_>| {
                    it.get(5, "adminAccess").is_true() || it.get(9, "shareID").is_set()
                };
                let path = |it: StoredField<'_>| {
                    let parts = [it.get(2, "driver"), it.get(3, "pool"), it.get(4, "device")];
                    format!("device {}", parts.map(StoredField::text).join("/"))
                };
                devices.filter(|it| !is_shared(it)).map(path).collect()
            }
            "priorityclasses" if self.root().get(3, "globalDefault").is_true() => {
                vec!["place as the default".to_owned()]
            }
            DEFINITIONS => {
                let what = format!("kind in {},", spec.get(1, "group").text());
                described(&what, spec.get(3, "names").all(4, "kind")).collect()
            }
            _ => Vec::new(),
        };
        all.sort_unstable();
        all.dedup();
        all
    }

    fn service_addresses(&self) -> Vec<String> {
        let (spec, ports) = (self.spec(), || self.spec().all(1, "ports"));
        let ips = spec.all(18, "clusterIPs").chain([spec.get(3, "clusterIP")]);
        // A headless Service has the IP `None`.
        let mut all = Vec::from_iter(described("IP", ips.filter(|ip| ip.text() != "None")));
        let node_ports = ports().map(|port| port.get(5, "nodePort"));
        let node_ports = node_ports.chain([spec.get(12, "healthCheckNodePort")]);
        let node_ports = node_ports.map(StoredField::number).filter(|port| *port != 0);
        all.extend(node_ports.map(|port| format!("node port {port}")));
        // Services may share an outer address, each with its own ports.
        let balancers = self.status().get(1, "loadBalancer").all(1, "ingress");
        let balancers = balancers.flat_map(|it| [it.get(1, "ip"), it.get(2, "hostname")]);
        for ip in balancers.chain(spec.all(5, "externalIPs")) {
            for port in ports() {
                let (number, protocol) = (port.get(3, "port"), port.get(2, "protocol"));
                let what = format!("{} port {} of", protocol.text(), number.number());
                all.extend(described(&what, [ip].into_iter()));
            }
        }
        all
    }

    fn pod_addresses(&self) -> Vec<String> {
        let (spec, status) = (self.spec(), self.status());
        let ips =
            status.all(12, "podIPs").map(|it| it.get(1, "ip")).chain([status.get(6, "podIP")]);
        let has_own_ip = !spec.get(11, "hostNetwork").is_true();
        let mut all = Vec::from_iter(described("IP", ips.filter(|_| has_own_ip)));
        for port in spec.all(2, "containers").flat_map(|container| container.all(6, "ports")) {
            let (number, protocol) = (port.get(2, "hostPort").number(), port.get(4, "protocol"));
            let what = format!("{} port {number} on", protocol.text());
            all.extend(described(&what, spec.all(10, "nodeName").filter(|_| number != 0)));
        }
        all
    }

    /// The addresses to which it sends traffic, in the words of `holdings`. Each has the name of
    /// its pod, or else an empty one.
    pub(super) fn targets(&self) -> Vec<(String, &str)> {
        let mut all = Vec::new();
        if self.key.resource == ENDPOINTS {
            for subset in self.root().all(2, "subsets") {
                let own = subset.all(1, "addresses").chain(subset.all(2, "notReadyAddresses"));
                all.extend(own.map(|it| (it.get(1, "ip"), it.get(2, "targetRef"))));
            }
        } else if self.key.resource == "endpointslices" {
            for endpoint in self.root().all(2, "endpoints") {
                all.extend(
                    endpoint.all(1, "addresses").map(|ip| (ip, endpoint.get(4, "targetRef"))),
                );
            }
        }
        let described = |ip: StoredField<'_>| format!("IP {}", ip.text());
        all.into_iter().map(|(ip, pod)| (described(ip), pod.get(3, "name").text())).collect()
    }

    /// The namespace and the name of the Helm release that has installed it.
    pub(super) fn release(&self) -> Option<(&str, &str)> {
        let name = self.annotation("meta.helm.sh/release-name");
        (!name.is_empty()).then(|| (self.annotation("meta.helm.sh/release-namespace"), name))
    }
}

/// Each text that is not empty, after some words.
fn described<'a>(
    what: &str,
    texts: impl Iterator<Item = StoredField<'a>>,
) -> impl Iterator<Item = String> {
    let texts = texts.map(StoredField::text).filter(|text| !text.is_empty());
    texts.map(move |text| format!("{what} {text}"))
}
