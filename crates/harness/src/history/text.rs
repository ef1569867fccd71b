//! Operations as lines of text, for violations and for the file of a history. Each line begins with
//! the times of its operation. No line contains a token or a digest.

use std::{fmt, io};

use super::{
    Call, Creation, GuardedWrite, History, Hold, Redemption, Revocation, Rotation, RotationSeen,
    ViewDelay,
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
            RotationSeen::Rotated(it) => write!(f, "rotated at {}", it.position),
            RotationSeen::Replayed(it) => write!(f, "replayed from {}", it.position),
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
        match self.made {
            Some(made) => write!(f, "version {} at {}", made.version, made.position),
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
    pub fn write(&self, to: &mut impl io::Write) -> io::Result<()> {
        for (key, family) in &self.families {
            writeln!(to, "family {} {}", key.tenant, key.family)?;
            family.creation.iter().try_for_each(|it| writeln!(to, "  {it}"))?;
            family.rotations.iter().try_for_each(|it| writeln!(to, "  {it}"))?;
        }
        for code in &self.codes {
            writeln!(to, "code {} {}", code.tenant, code.roots.subject)?;
            code.redemptions.iter().try_for_each(|it| writeln!(to, "  {it}"))?;
        }
        writeln!(to, "revocations")?;
        self.revocations.iter().try_for_each(|it| writeln!(to, "  {it}"))?;
        self.view_delays.iter().try_for_each(|it| writeln!(to, "  {it}"))?;
        writeln!(to, "locks")?;
        self.holds.iter().try_for_each(|it| writeln!(to, "  {it}"))?;
        self.guarded.iter().try_for_each(|it| writeln!(to, "  {it}"))
    }
}
