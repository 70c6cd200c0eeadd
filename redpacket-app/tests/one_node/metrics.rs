//! Reads the metrics page. The end-to-end tests compare it with its documentation.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::node::Node;

/// The metrics of a node.
pub(crate) fn page(node: &Node) -> String {
    let mut stream = TcpStream::connect(&node.http).expect("the node listens");
    write!(stream, "GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .expect("the request is sent");
    let mut page = String::new();
    stream.read_to_string(&mut page).expect("it answers");
    page
}
