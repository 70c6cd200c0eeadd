use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::{Host, LinkEffect, LinkFault, Network, Packets, Process, run};
use crate::{TcpListener, TcpStream, spawn};

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
const SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));
const ECHO: SocketAddr = SocketAddr::new(SERVER, 7);
const PATIENCE: Duration = Duration::from_secs(5);

fn start_echo_server(host: &Host) -> Process {
    let process = host.start_process();
    process.run(async {
        let listener = TcpListener::bind(ECHO, 1).expect("the address is free");
        while let Ok((stream, _)) = listener.accept().await {
            let (mut reader, mut writer) = tokio::io::split(stream);
            spawn(async move { tokio::io::copy(&mut reader, &mut writer).await });
        }
    });
    process
}

/// Sends `length` bytes, and reads them back.
async fn echo(stream: &mut TcpStream, length: usize) -> Result<(), ErrorKind> {
    let sent: Vec<u8> = (0..=250).cycle().take(length).collect();
    let mut received = vec![0; length];
    let exchange = async {
        stream.write_all(&sent).await?;
        stream.read_exact(&mut received).await
    };
    let result = timeout(PATIENCE, exchange).await.map_err(|_| ErrorKind::TimedOut)?;
    result.map_err(|error: io::Error| error.kind())?;
    assert_eq!(sent, received);
    Ok(())
}

struct Connected {
    network: Network,
    server: Process,
    stream: TcpStream,
}

/// Runs a test as the client's process.
fn with_connection(test: impl AsyncFnOnce(Connected) + 'static) {
    run(1, async {
        let network = Network::new(1);
        let server = start_echo_server(&Host::new(&network, SERVER));
        let client = Host::new(&network, CLIENT).start_process();
        let task = client.run(async move {
            let mut stream = TcpStream::connect(ECHO).await.expect("the server listens");
            assert_eq!(echo(&mut stream, 100_000).await, Ok(()));
            test(Connected { network, server, stream }).await;
        });
        task.await.expect("the test passes");
    });
}

#[test]
fn a_fault_affects_only_its_packets() {
    let silent = Err(ErrorKind::TimedOut);
    for (packets, effect, length, expected) in [
        (Packets::All, LinkEffect::Drop, 1, silent),
        (Packets::All, LinkEffect::Reject, 1, Err(ErrorKind::ConnectionReset)),
        (Packets::ToPort(7), LinkEffect::Drop, 1, silent),
        (Packets::ToPort(8), LinkEffect::Drop, 1, Ok(())),
        (Packets::LargerThan(1_400), LinkEffect::Drop, 1_400, Ok(())),
        (Packets::LargerThan(1_400), LinkEffect::Drop, 1_401, silent),
        (Packets::All, LinkEffect::Throttle(1_000), 4_000, Ok(())),
        (Packets::All, LinkEffect::Throttle(1_000), 6_000, silent),
    ] {
        with_connection(async move |mut connected| {
            let fault = LinkFault { from: CLIENT, to: SERVER, packets, effect };
            connected.network.set_faults(vec![fault]);
            assert_eq!(echo(&mut connected.stream, length).await, expected, "{fault:?}");
        });
    }
}

#[test]
fn a_connection_continues_some_time_after_a_fault() {
    with_connection(async |mut connected| {
        let fault =
            LinkFault { from: SERVER, to: CLIENT, packets: Packets::All, effect: LinkEffect::Drop };
        connected.network.set_faults(vec![fault]);
        let began = Instant::now();
        connected.stream.write_u8(7).await.expect("the window is open");
        sleep(Duration::from_secs(4)).await;
        connected.network.set_faults(Vec::new());
        assert_eq!(connected.stream.read_u8().await.ok(), Some(7));
        assert_eq!(began.elapsed().as_secs(), 6);
    });
}

#[test]
fn a_killed_process_closes_its_connections_and_refuses_new_ones() {
    with_connection(async |mut connected| {
        connected.server.kill();
        let read = connected.stream.read_u8().await;
        assert_eq!(read.map_err(|error| error.kind()), Err(ErrorKind::UnexpectedEof));
        let error = TcpStream::connect(ECHO).await.expect_err("nothing listens");
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn a_host_without_power_is_silent_and_resets_its_connections_after_a_start() {
    with_connection(async |mut connected| {
        connected.server.cut_power();
        assert_eq!(echo(&mut connected.stream, 1).await, Err(ErrorKind::TimedOut));
        assert!(timeout(PATIENCE, TcpStream::connect(ECHO)).await.is_err());
        start_echo_server(connected.server.host());
        assert_eq!(echo(&mut connected.stream, 1).await, Err(ErrorKind::ConnectionReset));
    });
}

#[test]
fn a_paused_process_accepts_connections_and_answers_later() {
    with_connection(async |connected| {
        connected.server.set_paused(true);
        let mut stream = TcpStream::connect(ECHO).await.expect("the host accepts");
        assert_eq!(echo(&mut stream, 1).await, Err(ErrorKind::TimedOut));
        connected.server.set_paused(false);
        assert_eq!(stream.read_u8().await.ok(), Some(0));
    });
}

#[test]
fn a_task_that_a_library_starts_belongs_to_its_process() {
    with_connection(async |_| {
        let address = async { Process::current().map(|process| process.host().address()) };
        assert_eq!(tokio::spawn(address).await.ok(), Some(Some(CLIENT)));
    });
}
