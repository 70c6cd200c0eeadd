//! What needs no host. `tests/deploy/install-guide` installs the bundles.

use std::collections::BTreeMap;

use super::format::{Bundle, Files};
use super::install::Installed;
use super::render::{Renderer, Settings, to_toml};
use super::*;
use crate::cert::authority::Authority;

fn names(names: &str) -> Vec<String> {
    names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

fn tier(hosts: &str, load_balancers: &str) -> Tier {
    let nodes = NewNodes { hosts: names(hosts), zones: Vec::new() };
    nodes.tier("sqs.example".to_owned(), names(load_balancers)).expect("the hosts are valid")
}

fn bundles(settings: &str) -> Result<BTreeMap<String, Bundle>, Error> {
    bundles_with_expiry(settings, 4000)
}

/// The bundles of a cluster with both servers. Each secret is its name in capitals. The certificate
/// of the payment server's site expires in `expiry_year`.
fn bundles_with_expiry(
    settings: &str,
    expiry_year: i32,
) -> Result<BTreeMap<String, Bundle>, Error> {
    let secrets = tempfile::tempdir().expect("a temporary directory");
    let secrets = secrets.path();
    let files =
        "cluster.key,backup.key,metrics.token,session.key,program.key,app-queue.key,operator.key";
    for name in names(files) {
        std::fs::write(secrets.join(&name), name.to_uppercase()).expect("it is written");
    }
    std::fs::write(secrets.join("environment.toml"), "AWS_SECRET_ACCESS_KEY = 'a\"b'")
        .expect("it is written");
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::new(names("sqs.example")).expect("a valid name");
    params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
    let site = params.self_signed(&key).expect("a certificate");
    let site = format!("SITE.PEM\n{}{}", site.pem(), key.serialize_pem());
    std::fs::write(secrets.join("site.pem"), site).expect("it is written");

    Authority::init(&secrets.join("ca"), 30).expect("an authority");
    let authority = &Authority::open(&secrets.join("ca")).expect("the authority");
    let app = Some(tier("c,d,e", "pay"));
    let hosts = &Hosts { name: "prod".to_owned(), queue: tier("a,b,c", "lb"), app };
    let settings: &Settings = &toml::from_str(settings).expect("the settings are TOML");
    Renderer { hosts, settings, authority, secrets }.bundles()
}

#[test]
fn a_host_gets_only_the_secrets_that_it_needs() {
    let bundles = bundles("").expect("the bundles");
    let secrets = ["CLUSTER.KEY", "SESSION.KEY", "BACKUP.KEY", "SITE.PEM"];
    for (host, expected, private_keys) in [
        ("a", [true, false, true, false], 1),
        ("c", [true, true, true, false], 2),
        ("d", [false, true, true, false], 1),
        ("lb", [false; 4], 2),
        ("pay", [false, false, false, true], 2),
    ] {
        let text = to_toml(&bundles[host]).expect("it is TOML");
        assert_eq!(secrets.map(|secret| text.contains(secret)), expected, "{host}");
        assert_eq!(text.matches("BEGIN PRIVATE KEY").count(), private_keys, "{host}");
        assert_eq!(text.contains("OPERATOR.KEY"), text.contains("CLUSTER.KEY"), "{host}");
        assert!(Bundle::parse(&text).is_ok_and(|bundle| bundle.host == host));
    }
}

/// Both certificates may have expired, and a command replaces only one.
#[test]
fn an_expired_certificate_of_one_server_does_not_stop_the_renewal_of_the_other() {
    let bundles = bundles_with_expiry("", 2020).expect("the bundles");

    let files = bundles["pay"].load_balancer.as_ref().expect("a load balancer");
    assert!(files[super::format::HAPROXY_FILE].contains("1577836800"), "it reports the expiry");
}

#[test]
fn a_setting_is_honoured_or_refused() {
    let settings = "queue = { backup-target = 's3://b/p', public-url = 'https://other' }
                    environment = { AWS_REGION = 'r' }";
    let all = bundles(settings).expect("the bundles");
    let node = all["a"].queue.as_ref().expect("a queue node");
    assert_eq!(node.settings["public-url"].as_str(), Some("https://other"));
    assert_eq!(node.settings["backup-with"], names("c:7401,d:7401,e:7401").into());
    assert!(node.files["environment"].contains("AWS_SECRET_ACCESS_KEY=\"a\\\"b\"\n"));
    for refused in [
        "queue.node = 7",
        "queue.restore = 'b@1'",
        "app.journal-topic = 'not-granted'",
        "app.data = '/srv'",
        "environment.AWS_SESSION_TOKEN = 'not for Git'",
        "environment.TERCET_NODE = '7'",
        "environment.A = \"two\\nlines\"",
    ] {
        assert!(bundles(refused).is_err(), "{refused}");
    }
}

#[test]
fn a_number_is_never_given_twice_and_the_next_commands_name_it() {
    let mut tier = tier("a,b,c", "");
    assert!(tier.add(&names("c"), &[]).is_err() && tier.remove(&names("x")).is_err());
    assert!(tier.add(&names("d,e"), &names("one-zone")).is_err());
    let removed = tier.remove(&names("c")).expect("it is a host");
    let added = tier.add(&names("c,d"), &[]).expect("they are free");
    assert_eq!(
        Change::of_members(&APP, &removed, &added).commands,
        ["tercet node replace c:7401 --app --address c", "tercet node add --app --address d"]
    );
}

#[test]
fn hosts_are_plain_names_or_addresses() {
    assert_eq!(parse_host("Queue-1.example"), Ok("queue-1.example".to_owned()));
    for invalid in ["", "a:7101", "root@a", "-a", "a..b", "../a", "::1", "a b", "*.a"] {
        assert!(parse_host(invalid).is_err(), "{invalid:?}");
    }
    for hosts in ["a,b", "a,b,b", "a,b,c,a"] {
        let nodes = NewNodes { hosts: names(hosts), zones: Vec::new() };
        assert!(nodes.tier(String::new(), Vec::new()).is_err(), "{hosts}");
    }
}

#[test]
fn a_bundle_writes_only_into_its_folders() {
    for text in
        ["", "host = 'a'", "host = 'a'\nload-balancer = { '../passwd' = 'SECRET' }", "SECRET"]
    {
        let error = Bundle::parse(text).err().expect("it is refused").to_string();
        assert!(!error.contains("SECRET"), "{error}");
    }
}

#[test]
fn an_installation_keeps_foreign_data_and_restarts_a_node_only_if_it_must() {
    let files = |key: &str, certificate: &str| {
        let files = [("cluster.key", key), ("tls.crt", certificate)];
        files.into_iter().map(|(name, text)| (name.to_owned(), text.to_owned())).collect::<Files>()
    };
    let parse = |settings: &str| settings.parse::<toml::Table>().expect("it is TOML");
    let installed =
        |has_data| Installed { settings: parse("node = 1"), files: files("old\n", "a"), has_data };
    // The settings and the cluster key of the bundle; whether it fits the data, and needs a
    // restart.
    for (settings, key, fits, restarts) in [
        ("node = 1", "old\n", true, false),
        ("node = 1\nmember.4 = 'd:7101'", "old\n", true, false),
        ("node = 1\nkey-rate = 5", "old\n", true, true),
        ("node = 1", "old\nnew\n", true, true),
        ("node = 1", "other\n", false, true),
        ("node = 2", "old\n", false, true),
        ("node = 1\nrestore = 'b@1'", "old\n", false, false),
    ] {
        let new_files = files(key, "renewed");
        let check = |has_data| installed(has_data).check_data(&QUEUE, &parse(settings), &new_files);
        assert_eq!((check(true).is_ok(), check(false).is_ok()), (fits, true), "{settings} {key}");
        assert_eq!(
            installed(true).differs_from(&parse(settings), &new_files),
            restarts,
            "{settings} {key}"
        );
    }
}

#[tokio::test]
async fn a_key_pair_of_the_payment_server_that_cannot_be_read_is_not_deleted() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let hosts = Hosts { name: "prod".to_owned(), queue: tier("a,b,c", "lb"), app: None };
    std::fs::write(directory.path().join("hosts.toml"), to_toml(&hosts).expect("it is TOML"))
        .expect("it is written");
    std::fs::create_dir(directory.path().join("secrets")).expect("a folder");
    let (folder, hosts) = Folder::open(directory.path()).expect("the folder of a cluster");

    let file = folder.secret(render::QUEUE_KEY_FILE);
    std::os::unix::fs::symlink(&file, &file).expect("a link to itself");

    assert!(Box::pin(create_app_key_pair(&folder, &hosts)).await.is_err());
    assert!(file.is_symlink());
}
