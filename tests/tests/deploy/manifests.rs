//! The Kubernetes manifests of the queue and the app. The tests read the files and need no
//! Kubernetes cluster.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::Value;
use tercet_tests::local::binary;
use tercet_tests::repository::{read, root};

use super::support::{
    SECOND_MEMBER, assert_accepts_flags, is_installed, parse_yaml, run_ok, split_yaml,
};

/// A file of manifests.
struct Manifest {
    /// "queue" or "app". The names of the file and of the pods are derived from it.
    name: &'static str,
    /// The server binary.
    program: &'static str,
    /// The secrets that a pod uses, in order. `N` is a placeholder for the node's number, and a
    /// question mark at the end marks an optional secret.
    secrets: &'static [&'static str],
}

const MANIFESTS: [Manifest; 2] = [
    Manifest {
        name: "queue",
        program: "tercet",
        secrets: &[
            "tercet-metrics?",
            "tercet-cluster-key",
            "tercet-operator?",
            "tercet-queue-N-key?",
            "tercet-queue-N-tls",
        ],
    },
    // The session key is passed in the environment, not mounted.
    Manifest {
        name: "app",
        program: "redpacket-app",
        secrets: &["tercet-metrics?", "tercet-app-session", "tercet-app-N-key", "tercet-app-N-tls"],
    },
];

impl Manifest {
    fn path(&self) -> String {
        format!("deploy/kubernetes/{}.yaml", self.name)
    }

    /// The StatefulSets with the numbers of their nodes.
    fn stateful_sets(&self) -> Vec<(usize, String)> {
        let stateful_sets =
            split_yaml(&read(&self.path())).into_iter().filter(|(kind, _)| kind == "StatefulSet");
        (1..).zip(stateful_sets.map(|(_, set)| set)).collect()
    }
}

#[test]
fn manifests_keep_a_majority_and_have_probes() {
    for manifest in &MANIFESTS {
        let text = read(&manifest.path());
        let (kinds, texts): (Vec<String>, Vec<String>) = split_yaml(&text).into_iter().unzip();
        let set = "StatefulSet";
        assert_eq!(
            kinds,
            ["Service", "Service", "PodDisruptionBudget", "NetworkPolicy", set, set, set],
            "{}",
            manifest.name
        );
        assert!(texts[2].contains("maxUnavailable: 1"));
        for (node, set) in manifest.stateful_sets() {
            for expected in [
                "replicas: 1",
                "type: OnDelete",
                "path: /healthz",
                "path: /readyz",
                "check-stop",
                "volumeClaimTemplates",
                "livenessProbe",
                "runAsUser: 10001",
                "seccompProfile: {type: RuntimeDefault}",
                "automountServiceAccountToken: false",
                concat!("image: tercet:", env!("CARGO_PKG_VERSION"), "\n"),
                &format!("name: tercet-{}-{node}\n", manifest.name),
                &format!("--node {node} "),
            ] {
                assert!(set.contains(expected), "{} {node} lacks {expected}", manifest.name);
            }
            // The preStop hook must time out at least 20 s before the pod is killed.
            let seconds_after = |name: &str| {
                let rest = set.split(name).nth(1).expect("the setting exists");
                rest.split_whitespace()
                    .next()
                    .and_then(|word| word.trim_end_matches('s').parse::<u32>().ok())
                    .expect("a number")
            };
            assert!(
                seconds_after("--wait") + 20 <= seconds_after("terminationGracePeriodSeconds:")
            );
        }
    }
    assert!(
        read("deploy/container/Containerfile").contains("USER 10001"),
        "the image and the pod must use the same user"
    );
    if is_installed("python3") {
        run_ok(Command::new(root().join("deploy/kubernetes/generate")).arg("--check"));
    }
}

#[test]
fn each_pod_gets_only_its_own_secrets() {
    for manifest in &MANIFESTS {
        for (node, set) in manifest.stateful_sets() {
            let secrets = set.lines().filter_map(|line| {
                let (_, rest) = line
                    .split_once("secretName: ")
                    .or_else(|| line.split_once("secretKeyRef: {name: "))?;
                let name = rest.split([',', '}']).next()?;
                Some(if line.contains("optional: true") {
                    format!("{name}?")
                } else {
                    name.to_owned()
                })
            });
            let expected = manifest.secrets.iter();
            let expected = expected.map(|name| name.replace("-N-", &format!("-{node}-")));
            assert_eq!(secrets.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
            assert!(!set.contains("> /var/lib/tercet"), "a secret is copied to the data volume");
        }
    }
}

#[test]
fn servers_accept_the_command_lines_of_the_pods() {
    for manifest in &MANIFESTS {
        for (_, set) in manifest.stateful_sets() {
            let script = set
                .split("\n            - |\n")
                .nth(1)
                .and_then(|rest| rest.split("\n          env:").next());
            let script = script.expect("the start script");
            let folder = tempfile::tempdir().expect("create a temporary directory");
            let dir = folder.path().to_str().expect("UTF-8");
            for secret in ["operator", "cluster-key"].map(|name| folder.path().join(name)) {
                fs::create_dir(&secret).expect("create the directory");
                fs::write(secret.join("key"), "AKIDx y").expect("write the key file");
            }
            let script = ["/var/lib/tercet", "/run/tercet", "/etc/tercet"]
                .into_iter()
                .fold(script.to_owned(), |script, path| script.replace(path, dir));
            let server = format!(
                "exec {} server {}",
                binary(manifest.program).display(),
                SECOND_MEMBER.join(" ")
            );
            let script = script.replace(&format!("exec {} server", manifest.program), &server);
            assert!(script.contains(&server) && script.contains("--tls "), "{script}");
            let mut pod = Command::new("sh");
            assert_accepts_flags(
                pod.args(["-c", &script])
                    .env("IP", "10.0.0.1")
                    .env("TERCET_SESSION_KEY", "x")
                    .env("ORIGIN", "https://pay.example.com"),
            );
        }
    }
}

/// All values of a key, at any depth.
fn find_all<'a>(value: &'a Value, key: &str) -> Vec<&'a Value> {
    let children: Vec<&Value> = match value {
        Value::Object(map) => map.values().collect(),
        Value::Array(list) => list.iter().collect(),
        _ => Vec::new(),
    };
    value
        .get(key)
        .into_iter()
        .chain(children.into_iter().flat_map(|child| find_all(child, key)))
        .collect()
}

fn names(list: &Value) -> BTreeSet<&str> {
    list.as_array().expect("a list").iter().filter_map(|item| item["name"].as_str()).collect()
}

/// Whether a non-empty selector matches the labels.
fn selects(selector: &Value, labels: &Value) -> bool {
    let selector = selector.as_object().expect("labels");
    !selector.is_empty() && selector.iter().all(|(name, value)| labels.get(name) == Some(value))
}

#[test]
fn references_within_the_manifests_resolve() {
    for manifest in &MANIFESTS {
        let Some(documents) = parse_yaml(&manifest.path()) else { return };
        let of_kind = |kind: &str| {
            documents.iter().filter(|document| document["kind"] == kind).collect::<Vec<_>>()
        };
        let (services, budgets, stateful_sets) =
            (of_kind("Service"), of_kind("PodDisruptionBudget"), of_kind("StatefulSet"));
        let policies = of_kind("NetworkPolicy");
        for set in &stateful_sets {
            let (spec, template) = (&set["spec"], &set["spec"]["template"]);
            let (labels, pod) = (&template["metadata"]["labels"], &template["spec"]);
            let container = &pod["containers"][0];
            assert!(selects(&spec["selector"]["matchLabels"], labels));
            assert!(
                stateful_sets
                    .iter()
                    .filter(|other| selects(&other["spec"]["selector"]["matchLabels"], labels))
                    .count()
                    == 1
            );
            assert!(
                services.iter().any(|service| service["metadata"]["name"] == spec["serviceName"])
            );
            assert!(services.iter().all(|service| selects(&service["spec"]["selector"], labels)));
            assert!(
                budgets
                    .iter()
                    .all(|budget| selects(&budget["spec"]["selector"]["matchLabels"], labels))
            );
            let matching_policies = policies
                .iter()
                .filter(|policy| selects(&policy["spec"]["podSelector"]["matchLabels"], labels));
            assert_eq!(
                matching_policies.count(),
                1,
                "exactly one network policy must select the pod"
            );
            let claims = spec["volumeClaimTemplates"].as_array().expect("claims");
            let claims = claims.iter().filter_map(|claim| claim["metadata"]["name"].as_str());
            let volumes: BTreeSet<&str> =
                names(&pod["volumes"]).into_iter().chain(claims).collect();
            assert_eq!(names(&container["volumeMounts"]), volumes);
            let ports = names(&container["ports"]);
            let probe_ports =
                find_all(container, "httpGet").into_iter().map(|probe| &probe["port"]);
            let service_ports = services.iter().flat_map(|service| find_all(service, "targetPort"));
            for port in probe_ports.chain(service_ports) {
                assert!(
                    port.as_str().is_some_and(|port| ports.contains(port)),
                    "{}: port {port}",
                    manifest.name
                );
            }
        }
    }
}

#[test]
fn documented_certificates_cover_the_service_names() {
    for manifest in &MANIFESTS {
        let text = read(&manifest.path());
        let issue_command = text
            .lines()
            .find(|line| line.contains("tercet cert issue"))
            .expect("the command that issues certificates");
        let has_host = |name: &str| issue_command.split_whitespace().any(|word| word == name);
        assert!(
            has_host(&format!("tercet-{}-1-0.tercet-{0}-nodes", manifest.name))
                && has_host(&format!("tercet-{}", manifest.name))
        );
    }
}

#[test]
fn documented_grants_cover_all_queues_of_the_app() {
    let text = read("deploy/kubernetes/app.yaml");
    let grants: Vec<&str> =
        text.split("--grant '").skip(1).filter_map(|rest| rest.split('=').next()).collect();
    let source = read("redpacket-app/src/queues.rs");
    let queues =
        source.lines().filter(|line| line.contains("const ") && line.contains(": &str = \""));
    let queues: Vec<&str> = queues.filter_map(|line| line.split('"').nth(1)).collect();
    assert!(queues.contains(&"credits") && queues.len() >= 3, "{queues:?}");
    // Each name ends in the number of its set. The last one is a sample of the topics for webhooks.
    for queue in queues.iter().map(|queue| format!("{queue}-7")).chain(["webhooks-7-f".into()]) {
        let covers = |grant: &&str| {
            grant.strip_suffix('*').map_or(*grant == queue, |prefix| queue.starts_with(prefix))
        };
        assert!(grants.iter().any(covers), "{queue}: {grants:?}");
    }
}
