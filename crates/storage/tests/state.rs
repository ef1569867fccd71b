//! Tests the state against an in-memory model, with crashes, corruption and killed processes.

mod backups;
mod crash;
mod damage;
mod encrypted;
mod indexes;
mod kill;
mod layers;
mod model;
mod pressure;
mod readers;
mod world;
