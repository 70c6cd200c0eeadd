//! The suites that mostly test our own tools, the packages or the guides, those that take minutes,
//! and the measurement that needs jemalloc. Only `./tests/run --all` builds them.

mod backups;
mod chaos_scripts;
mod client_memory;
mod costly_calls;
mod demo;
mod install_guide;
mod kept_data;
mod memory;
mod moving;
mod opentofu;
mod pages;
mod recovery;
mod scenario;
mod sets;
mod site;
mod small_volume;
mod soak;
