//! Tests in the simulators, which run the server's own rules without I/O.

mod canaries;
mod group;
mod member;
mod seeds;
mod write_path;
