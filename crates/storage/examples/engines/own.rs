//! Jeton's storage, with checkpoints and base files on threads of their own.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::command::Operation;
use jeton_storage::background;
use jeton_storage::disk::RealDisk;
use jeton_storage::state::{Checkpointer, State, StateOptions};

use crate::work::Work;
use crate::{Engine, MEMORY_BYTES, Result};

pub struct Own {
    state: State,
    _checkpointer: Checkpointer,
}

impl Own {
    pub fn open(dir: &Path) -> Result<Self> {
        let options = StateOptions { memory_bytes: MEMORY_BYTES, ..StateOptions::default() };
        let (state, _) = State::open(Arc::new(RealDisk), dir, options)?;
        let based = state.clone();
        background::start("base", move || {
            // An error stops the store, and so fails the next entry.
            while !based.wants_base() || based.build_base().is_ok() {
                std::thread::sleep(Duration::from_millis(100));
            }
        })?;
        Ok(Self { _checkpointer: Checkpointer::start(&state, Arc::new(|_| Ok(())))?, state })
    }
}

impl Engine for Own {
    fn apply(&mut self, work: &mut Work, operations: Vec<Operation>) -> Result<()> {
        let mut changes = self.state.begin()?;
        let marker = work.apply(&mut changes, operations)?;
        changes.commit(marker);
        Ok(())
    }
}
