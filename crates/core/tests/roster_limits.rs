//! Tests the limits on a subject's roster, which is the list of families that count towards its
//! cap. The roster is built at the subject's first login with a cap.

use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::limits;
use jeton_core::reply::*;

use crate::fixture::{State, family, number};

/// A state in which `alice` creates many families, and the number of her login attempts so far.
struct LoginFixture {
    state: State,
    count: u64,
}

impl LoginFixture {
    fn new() -> Self {
        Self { state: State::new(), count: 0 }
    }

    fn login(&mut self, cap: Option<FamilyCap>) -> Operation {
        self.count += 1;
        family(|new| {
            new.family = FamilyId(number(self.count));
            new.cap = cap;
        })
    }

    /// Creates `count` families without a cap, in log entries of at most 1,000 commands.
    fn create_uncapped(&mut self, count: usize) {
        for from in (0..count).step_by(1_000) {
            let batch_size = (count - from).min(1_000);
            let logins = (0..batch_size).map(|_| self.login(None)).collect();
            assert!(self.state.execute_batch(logins).iter().all(Result::is_ok));
        }
    }

    /// Tries to create a family with a cap of three families per subject.
    fn create_capped(&mut self, policy: CapPolicy) -> Result<Success, Refusal> {
        let cap = FamilyCap { max: 3, scope: CapScope::Subject, policy };
        let login = self.login(Some(cap));
        self.state.execute(login)
    }

    fn revoke_all(&mut self) {
        let subject = Some(SubjectId::new("alice").unwrap());
        let matching = Criteria { subject, ..Criteria::default() };
        let revoke_subject = RevokeWhere { matching, ..RevokeWhere::default() };
        self.state.execute(Operation::RevokeWhere(Box::new(revoke_subject))).unwrap();
    }
}

fn evicted_count(outcome: Result<Success, Refusal>) -> usize {
    let Ok(Success::FamilyCreated(created)) = outcome else { panic!("{outcome:?}") };
    created.evicted.len()
}

fn exceeded_limit(outcome: Result<Success, Refusal>) -> String {
    let Err(Refusal::LimitReached { limit, .. }) = outcome else { panic!("{outcome:?}") };
    limit.to_string()
}

#[test]
fn login_with_a_cap_evicts_old_families_but_is_refused_if_there_are_too_many() {
    let mut logins = LoginFixture::new();
    logins.create_uncapped(limits::ROSTER_MEMBERS_MAX + 1);
    assert_eq!(exceeded_limit(logins.create_capped(CapPolicy::EvictOldest)), "ROSTER_MEMBERS_MAX");
    assert_eq!(exceeded_limit(logins.create_capped(CapPolicy::Deny)), "ROSTER_MEMBERS_MAX");

    // Revoked families don't count towards `ROSTER_MEMBERS_MAX`. Revoke all families, and then
    // create exactly that many active families.
    logins.revoke_all();
    logins.create_uncapped(limits::ROSTER_MEMBERS_MAX);

    // With a cap of three, only the new family and two old families stay active. All other families
    // are evicted.
    assert_eq!(
        evicted_count(logins.create_capped(CapPolicy::EvictOldest)),
        limits::ROSTER_MEMBERS_MAX - 2
    );
    assert_eq!(
        evicted_count(logins.create_capped(CapPolicy::EvictOldest)),
        1,
        "with three active families, only the oldest should be evicted"
    );
}

#[test]
fn first_login_with_a_cap_is_refused_if_it_would_scan_too_many_families() {
    let mut logins = LoginFixture::new();
    logins.create_uncapped(limits::ROSTER_SEARCH_MAX);
    logins.revoke_all();
    assert_eq!(evicted_count(logins.create_capped(CapPolicy::Deny)), 0, "all are revoked");

    // With more than `ROSTER_SEARCH_MAX` families to scan, a login with a cap is refused, even
    // though all of those families are revoked.
    let mut logins = LoginFixture::new();
    logins.create_uncapped(limits::ROSTER_SEARCH_MAX + 1);
    logins.revoke_all();
    assert_eq!(exceeded_limit(logins.create_capped(CapPolicy::Deny)), "ROSTER_SEARCH_MAX");
}

#[test]
fn login_with_a_cap_works_again_after_excess_families_are_revoked() {
    let mut logins = LoginFixture::new();
    assert_eq!(evicted_count(logins.create_capped(CapPolicy::Deny)), 0);
    logins.create_uncapped(limits::ROSTER_MEMBERS_MAX - 1);
    let cap_reached = Err(Refusal::CapReached { max: 3 });
    assert_eq!(logins.create_capped(CapPolicy::Deny), cap_reached, "the roster is at its limit");

    // The roster, which lists the families that count towards the subject's cap, is full. Creating
    // one more family discards the roster. A login with a cap then fails, because there are too
    // many families to rebuild the roster.
    logins.create_uncapped(1);
    assert_eq!(exceeded_limit(logins.create_capped(CapPolicy::Deny)), "ROSTER_MEMBERS_MAX");

    logins.revoke_all();
    assert_eq!(evicted_count(logins.create_capped(CapPolicy::Deny)), 0, "the roster was rebuilt");
    logins.create_uncapped(2);
    assert_eq!(logins.create_capped(CapPolicy::Deny), cap_reached);
}
