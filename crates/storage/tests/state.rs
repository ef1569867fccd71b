//! The state against a model that is a map: with crashes, with damage, with real processes killed.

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
