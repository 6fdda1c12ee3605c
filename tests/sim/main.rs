//! Tests in the simulators, which run the server's own rules without I/O.

mod backup;
mod canaries;
mod group;
mod histories;
mod member;
mod migration;
mod seeds;
mod write_path;
