//! Integration tests that run complete nodes in one process, with loopback and real directories.

#![allow(clippy::unwrap_used, reason = "a panic shows where a test failed")]

mod harness;

mod cold_rows;
mod damage;
mod failover;
mod forwarding;
mod full_disk;
mod hanging_disk;
mod health;
mod inspect;
mod large;
mod leases;
mod levels;
mod members;
mod moves;
mod network;
mod other_clusters;
mod partial_failures;
mod reads;
mod recover;
mod regions;
mod repair;
mod rotation;
mod single;
mod skipping;
mod time;
mod tls;
mod tolerance;
