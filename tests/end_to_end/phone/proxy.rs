//! A proxy that records the calls of a phone, and tells its first send, grab and open to come back
//! later.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Longer than the page's first backoff, and long enough to be seen on a busy machine.
const RETRY_AFTER: Duration = Duration::from_secs(3);
const REFUSED_ONCE: [&str; 3] = ["POST /api/send", "POST /api/grab", "POST /api/open"];
/// With this request a browser begins the record.
const BEGIN: &str = "GET /healthz";
/// On a slow machine the page gets to poll for these.
const PAYMENT_POLL: &str = "GET /api/order";
const DETAILS_POLL: &str = "GET /api/packet";

/// The method, the path and the names in the query of each call, with its time.
type Record = Arc<Mutex<Vec<(String, Instant)>>>;

pub(super) struct RecordingProxy {
    address: String,
    record: Record,
}

impl RecordingProxy {
    /// Serves until the process ends.
    pub(super) fn start(node: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("it has an address").to_string();
        let proxy = Self { address, record: Record::default() };

        let node = node.to_owned();
        let record = Arc::clone(&proxy.record);
        thread::spawn(move || {
            for phone in listener.incoming().flatten() {
                let node = TcpStream::connect(&node);
                let record = Arc::clone(&record);
                thread::spawn(move || serve(phone, node?, &record));
            }
        });
        proxy
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn begin(&self) {
        self.record.lock().clear();
    }

    /// The calls since the beginning, sorted and without polls. Panics if one was repeated too
    /// soon.
    pub(super) fn requests(&self) -> Vec<String> {
        let mut record = self.record.lock().clone();
        record.sort();
        for ((call, at), (next, next_at)) in record.iter().zip(record.iter().skip(1)) {
            let pause = *next_at - *at;
            assert!(
                call != next || pause >= RETRY_AFTER.mul_f64(0.9),
                "{call} is repeated after {pause:?}"
            );
        }

        let mut calls: Vec<String> = record.into_iter().map(|(call, _)| call).collect();
        calls.retain(|call| !call.starts_with(PAYMENT_POLL));
        calls.dedup_by(|call, earlier| call == earlier && call.starts_with(DETAILS_POLL));
        calls
    }
}

fn serve(mut phone: TcpStream, mut node: TcpStream, record: &Record) -> io::Result<()> {
    let mut requests = BufReader::new(phone.try_clone()?);
    let mut responses = node.try_clone()?;
    let mut to_phone = phone.try_clone()?;
    thread::spawn(move || {
        io::copy(&mut responses, &mut to_phone).and(to_phone.shutdown(Shutdown::Both))
    });

    while let Some(request) = read_request(&mut requests)? {
        if record_and_admit(describe(&request), record) {
            node.write_all(request.as_bytes())?;
        } else {
            let body = format!(
                r#"{{"outcome":"not-applied","text":"busy","retry_after_ms":{}}}"#,
                RETRY_AFTER.as_millis()
            );
            write!(
                phone,
                "HTTP/1.1 429 Too Many Requests\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )?;
        }
    }
    node.shutdown(Shutdown::Both)
}

fn record_and_admit(call: String, record: &Record) -> bool {
    let mut record = record.lock();
    let is_first = record.iter().all(|(earlier, _)| *earlier != call);
    let is_refused = is_first && REFUSED_ONCE.contains(&call.as_str());

    if call == BEGIN {
        record.clear();
    } else if call.contains(" /api/") {
        record.push((call, Instant::now()));
    }
    !is_refused
}

/// The head and the body of the next request, or `None` at the end of the connection.
fn read_request(phone: &mut BufReader<TcpStream>) -> io::Result<Option<String>> {
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        if phone.read_line(&mut request)? == 0 {
            return Ok(None);
        }
    }

    let head = request.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    phone.take(length.unwrap_or(0)).read_to_string(&mut request)?;
    Ok(Some(request))
}

fn describe(request: &str) -> String {
    let line = request.split(" HTTP/").next().unwrap_or_default();
    let names = line.split(['?', '&']).filter_map(|part| part.split('=').next());
    names.collect::<Vec<_>>().join(" ").trim_end().to_owned()
}
