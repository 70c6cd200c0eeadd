//! Which peers accept each other, and what happens when certificates are replaced.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::{
    AUTHORITY_FILE, Acceptor, CERTIFICATE_FILE, CertName, CertReloader, Connector, KEY_FILE,
    Protocol, TlsError,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const DEADLINE: Duration = Duration::from_secs(30);
const DAY: Duration = Duration::from_secs(86_400);

/// A test authority.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    fn new(name: &str) -> Self {
        let key = KeyPair::generate().expect("generate a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let pem = params.self_signed(&key).expect("self-sign").pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Writes a directory: the `trusted` authorities, and a certificate for `names` that is valid
    /// for `lifetime`.
    fn issue(&self, folder: &Path, trusted: &[&Self], names: &[&str], lifetime: Duration) {
        let key = KeyPair::generate().expect("generate a key");
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("valid names");
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970");
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        params.not_before = epoch + now - DAY;
        params.not_after = epoch + now + lifetime;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let pem = params.signed_by(&key, &self.issuer).expect("it is signed").pem();
        write_authorities(folder, trusted);
        put(folder, CERTIFICATE_FILE, &pem);
        put(folder, KEY_FILE, &key.serialize_pem());
    }
}

fn write_authorities(folder: &Path, authorities: &[&Authority]) {
    put(
        folder,
        AUTHORITY_FILE,
        &authorities.iter().map(|one| one.pem.as_str()).collect::<String>(),
    );
}

/// Replaces a file by renaming, as certificate managers do.
fn put(folder: &Path, name: &str, text: &str) {
    fs::create_dir_all(folder).expect("the folder can be made");
    let temporary = folder.join("new");
    fs::write(&temporary, text).expect("the file can be written");
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600))
        .expect("its mode can be set");
    fs::rename(&temporary, folder.join(name)).expect("rename the file");
}

struct Fixture {
    ours: Authority,
    theirs: Authority,
    folder: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        Self { ours: Authority::new("ours"), theirs: Authority::new("theirs"), folder }
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn certificates(&self, name: &str) -> Arc<CertReloader> {
        CertReloader::open(&self.folder(name), None).expect("valid certificates")
    }
}

/// A server that sends the names in its client's certificate. Returns its address.
async fn start_server(acceptor: Acceptor) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("it has an address").to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Some(mut stream) = acceptor.open(stream).await else { return };
                let names: Vec<String> =
                    stream.peer().names.iter().map(ToString::to_string).collect();
                let _ = stream.write_all(format!("hello {}\n", names.join(", ")).as_bytes()).await;
                let _ = stream.flush().await;
                let _ = stream.read(&mut [0]).await;
            });
        }
    });
    address
}

/// The server's greeting, or the error of the connection.
async fn connect(connector: &Connector, address: &str) -> String {
    let stream = connector.stream(address, Protocol::Grpc).await;
    let mut stream = match stream {
        Ok(stream) => stream,
        Err(error) => return error.to_string(),
    };
    let mut text = Vec::new();
    while !text.ends_with(b"\n") {
        match stream.read_u8().await {
            Ok(byte) => text.push(byte),
            Err(error) => return error.to_string(),
        }
    }
    String::from_utf8_lossy(&text).into_owned()
}

#[tokio::test]
async fn peers_need_a_certificate_of_a_trusted_authority_and_the_expected_name() {
    let fixture = Fixture::new();
    let (ours, theirs) = (&fixture.ours, &fixture.theirs);
    ours.issue(&fixture.folder("server"), &[ours], &["1.queue.node.tercet", "127.0.0.1"], DAY);
    ours.issue(&fixture.folder("second"), &[ours], &["2.queue.node.tercet", "127.0.0.1"], DAY);
    ours.issue(&fixture.folder("nameless"), &[ours], &["example.org"], DAY);
    theirs.issue(&fixture.folder("stranger"), &[ours, theirs], &["2.queue.node.tercet"], DAY);
    theirs.issue(&fixture.folder("elsewhere"), &[theirs], &["2.queue.node.tercet"], DAY);
    write_authorities(&fixture.folder("bare"), &[ours]);
    let owner = CertName::node("queue", 1);
    let server = CertReloader::open(&fixture.folder("server"), Some(owner.clone()))
        .expect("valid certificates");
    let strict = Acceptor::new("strict", Some(&server), Protocol::Grpc, false);
    let open = Acceptor::new("open", Some(&server), Protocol::Grpc, true);
    let (strict_at, open_at) = (start_server(strict.clone()).await, start_server(open).await);

    let connector = |name: &str| Connector::new(Some(fixture.certificates(name)));
    let table = [
        ("second", connector("second"), "hello queue node 2\n", "hello queue node 2\n"),
        ("nameless", connector("nameless"), "hello \n", "hello \n"),
        ("bare", connector("bare"), "requires a client certificate", "hello \n"),
        ("stranger", connector("stranger"), "rejected the certificate", "rejected the certificate"),
        ("elsewhere", connector("elsewhere"), "unknown authority", "unknown authority"),
        (
            "expected name",
            connector("second").with_server_name(owner),
            "hello queue node 2\n",
            "hello queue node 2\n",
        ),
        (
            "another",
            connector("second").with_server_name(CertName::node("queue", 3)),
            "for another name",
            "for another name",
        ),
        (
            "other service",
            connector("second").with_server_name(CertName::node("app", 1)),
            "for another name",
            "for another name",
        ),
    ];
    for (client, connector, at_strict, at_open) in table {
        for (address, expected) in [(&strict_at, at_strict), (&open_at, at_open)] {
            let text = connect(&connector, address).await;
            assert!(text.contains(expected), "{client}: {text}");
        }
    }
    // A client without TLS receives no greeting.
    let before = strict.refused();
    let mut plain = TcpStream::connect(&strict_at).await.expect("it listens");
    plain.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("it is written");
    let mut rest = Vec::new();
    let _ = plain.read_to_end(&mut rest).await;
    assert!(!rest.windows(5).any(|part| part == b"hello"), "{rest:?}");
    assert_eq!(strict.refused(), before + 1);
}

#[tokio::test]
async fn expired_certificates_are_rejected_by_peers_and_at_the_start() {
    let fixture = Fixture::new();
    let ours = &fixture.ours;
    ours.issue(&fixture.folder("server"), &[ours], &["1.queue.node.tercet", "127.0.0.1"], DAY);
    ours.issue(&fixture.folder("short"), &[ours], &["ops.client.tercet"], Duration::from_secs(2));
    let server = CertReloader::open(&fixture.folder("server"), Some(CertName::node("queue", 1)))
        .expect("valid certificates");
    let address = start_server(Acceptor::new("strict", Some(&server), Protocol::Grpc, false)).await;
    let certificates = fixture.certificates("short");
    assert!(certificates.status().seconds_left <= 2);
    let connector = Connector::new(Some(Arc::clone(&certificates)));
    let until = Instant::now() + DEADLINE;
    loop {
        let text = connect(&connector, &address).await;
        if text.contains("CertificateExpired") {
            break;
        }
        assert!(text.contains("hello client ops") && Instant::now() < until, "{text}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let error = CertReloader::open(&fixture.folder("short"), None).expect_err("it has expired");
    assert!(error.to_string().contains("expired"), "{error}");
    assert_eq!(certificates.status().seconds_left, 0);
}

#[test]
fn invalid_certificate_files_are_errors() {
    let fixture = Fixture::new();
    let (ours, theirs) = (&fixture.ours, &fixture.theirs);
    let node = CertName::node("queue", 1);
    let folder = |name: &str| fixture.folder(name);
    ours.issue(&folder("good"), &[ours], &["1.queue.node.tercet"], DAY);
    ours.issue(&folder("other"), &[ours], &["2.queue.node.tercet"], DAY);
    theirs.issue(&folder("foreign"), &[ours], &["1.queue.node.tercet"], DAY);
    ours.issue(&folder("open"), &[ours], &["1.queue.node.tercet"], DAY);
    let mode = fs::Permissions::from_mode(0o644);
    fs::set_permissions(folder("open").join(KEY_FILE), mode).expect("its mode can be set");
    ours.issue(&folder("mixed"), &[ours], &["1.queue.node.tercet"], DAY);
    let key = fs::read_to_string(folder("other").join(KEY_FILE)).expect("read the key");
    put(&folder("mixed"), KEY_FILE, &key);
    ours.issue(&folder("empty"), &[ours], &["1.queue.node.tercet"], DAY);
    put(&folder("empty"), AUTHORITY_FILE, "");
    ours.issue(&folder("no key"), &[ours], &["1.queue.node.tercet"], DAY);
    put(&folder("no key"), KEY_FILE, "nothing");
    write_authorities(&folder("bare"), &[ours]);
    let table = [
        ("good", ""),
        ("other", "is for queue node 2, expected queue node 1"),
        ("foreign", "not in ca.crt"),
        ("open", "other users can read"),
        ("mixed", "invalid certificate"),
        ("empty", "contains no certificate"),
        ("no key", "contains no private key"),
        ("bare", "No such file"),
        ("nowhere", "No such file"),
    ];
    for (name, expected) in table {
        let opened = CertReloader::open(&folder(name), Some(node.clone()));
        let text = opened.map_or_else(|error: TlsError| error.to_string(), |_| String::new());
        assert!(
            text.contains(expected) && text.is_empty() == expected.is_empty(),
            "{name}: {text}"
        );
    }
    assert!(CertReloader::open(&folder("bare"), None).is_ok(), "clients need no certificate");
}

#[test]
fn an_unreadable_certificate_of_a_client_is_not_taken_for_none() {
    let fixture = Fixture::new();
    let folder = fixture.folder("client");
    write_authorities(&folder, &[&fixture.ours]);
    assert!(CertReloader::open(&folder.join(AUTHORITY_FILE), None).is_ok());

    let file = folder.join(CERTIFICATE_FILE);
    std::os::unix::fs::symlink(&file, &file).expect("the link is made");
    let error = CertReloader::open(&folder, None).expect_err("the link points to itself");
    assert!(error.to_string().contains("tls.crt"), "{error}");
}

#[tokio::test]
async fn new_certificates_apply_to_new_connections_unless_they_are_invalid() {
    let fixture = Fixture::new();
    let (old, new) = (&fixture.ours, &fixture.theirs);
    let names = ["1.queue.node.tercet", "127.0.0.1"];
    let node = fixture.folder("node");
    old.issue(&node, &[old], &names, DAY);
    let certificates =
        CertReloader::open(&node, Some(CertName::node("queue", 1))).expect("valid certificates");
    let address =
        start_server(Acceptor::new("strict", Some(&certificates), Protocol::Grpc, false)).await;
    let connector = Connector::new(Some(Arc::clone(&certificates)));
    let mut kept = connector.stream(&address, Protocol::Grpc).await.expect("connect");

    // The certificate of another node is not used.
    old.issue(&node, &[old], &["2.queue.node.tercet", "127.0.0.1"], DAY);
    wait_until(&certificates, |status| {
        status.reload_error.as_ref().is_some_and(|why| why.contains("expected queue node 1"))
    })
    .await;
    assert!(connect(&connector, &address).await.contains("hello"));
    assert_eq!(certificates.status().renewed, 0);

    // Replacing the authority: trust the new one, sign with it, then remove the old one.
    for (trusted, signer) in [(vec![old, new], old), (vec![old, new], new), (vec![new], new)] {
        let before = certificates.status().renewed;
        signer.issue(&node, &trusted, &names, DAY);
        wait_until(&certificates, |status| {
            status.renewed > before && status.reload_error.is_none()
        })
        .await;
        assert!(connect(&connector, &address).await.contains("hello queue node 1"));
    }
    old.issue(&fixture.folder("late"), &[old, new], &["2.queue.node.tercet"], DAY);
    let late = connect(&Connector::new(Some(fixture.certificates("late"))), &address).await;
    assert!(late.contains("rejected the certificate"), "{late}");
    // Existing connections stay open.
    kept.write_all(b"x").await.expect("it is still open");
}

async fn wait_until(certificates: &CertReloader, condition: impl Fn(&crate::CertStatus) -> bool) {
    let until = Instant::now() + DEADLINE;
    while !condition(&certificates.status()) {
        assert!(Instant::now() < until, "{:?}", certificates.status());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
