//! Formats operations as lines of text, for violation reports and the history file. Each line
//! begins with the times of its operation. No line contains a token or a digest.

use std::{fmt, io};

use super::{
    Call, Creation, GuardedWrite, History, Hold, ObservedRotation, Redemption, Revocation,
    Rotation, ViewDelay,
};

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.invoked, self.returned)
    }
}

impl fmt::Display for Creation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  created at {}: {:?}", self.call, self.position, self.roots)
    }
}

impl fmt::Display for Rotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {:?} presents generation {}: ", self.call, self.caller, self.presented.0)?;
        match &self.seen {
            ObservedRotation::Rotated(successor) => write!(f, "rotated at {}", successor.position),
            ObservedRotation::Replayed(successor) => {
                write!(f, "replayed from {}", successor.position)
            }
            other => write!(f, "{other:?}"),
        }
    }
}

impl fmt::Display for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  revoke {:?}: ", self.call, self.target)?;
        match self.acknowledged {
            Some(position) => write!(f, "at {position}"),
            None => f.write_str("unknown"),
        }
    }
}

impl fmt::Display for Redemption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {:?} redeems the code: {:?}", self.call, self.by, self.seen)
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lock = &self.lock;
        let fence = self.fence.0;
        match self.held {
            Some(held) => write!(f, "{held}  {lock} is held with fence {fence}"),
            None => write!(f, "{lock} was granted with fence {fence}, and lost before its use"),
        }
    }
}

impl fmt::Display for GuardedWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  write under {} with fence {}: ", self.call, self.lock, self.fence.0)?;
        match self.written {
            Some(written) => write!(f, "version {} at {}", written.version, written.position),
            None => f.write_str("refused"),
        }
    }
}

impl fmt::Display for ViewDelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, tenant, subject, position, denied_after, .. } = self;
        write!(f, "{acknowledged}  {tenant} {subject} is revoked at {position}; ")?;
        write!(f, "the view denies it after {denied_after:?}")
    }
}

impl History {
    /// Writes every operation as text, grouped by family, code, revocations and locks.
    pub fn write(&self, out: &mut impl io::Write) -> io::Result<()> {
        for (key, family) in &self.families {
            writeln!(out, "family {} {}", key.tenant, key.family)?;
            write_indented(out, family.creation.as_slice())?;
            write_indented(out, &family.rotations)?;
        }

        for code in &self.codes {
            writeln!(out, "code {} {}", code.tenant, code.roots.subject)?;
            write_indented(out, &code.redemptions)?;
        }

        writeln!(out, "revocations")?;
        write_indented(out, &self.revocations)?;
        write_indented(out, &self.view_delays)?;

        writeln!(out, "locks")?;
        write_indented(out, &self.holds)?;
        write_indented(out, &self.guarded)
    }
}

fn write_indented(out: &mut impl io::Write, operations: &[impl fmt::Display]) -> io::Result<()> {
    for operation in operations {
        writeln!(out, "  {operation}")?;
    }
    Ok(())
}
