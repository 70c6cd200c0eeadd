//! The suites that mostly test our own tools, the packages or the guides. Only `./tests/run --all`
//! builds them.

mod demo;
mod install_guide;
mod moving;
mod opentofu;
mod pages;
mod scenario;
mod site;
mod soak;
