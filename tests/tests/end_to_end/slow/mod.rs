//! The suites that mostly test our own tools, the packages or the guides, and the measurement that
//! needs jemalloc. Only `./tests/run --all` builds them.

mod chaos_scripts;
mod demo;
mod install_guide;
mod kept_data;
mod memory;
mod moving;
mod opentofu;
mod pages;
mod scenario;
mod site;
mod soak;
