//! Tests that a cached status list reflects every revocation of a token, even through a root that
//! the token's claims don't mention.

use jeton_core::ids::TenantId;
use jeton_core::status_list::StatusList;
use jeton_core::tracked;

use crate::story::Story;
use crate::story::store::{Memory, Store as _};

/// Each case has setup commands, the token's claims, commands that invalidate the token, and an
/// optional command that reactivates it.
const CASES: &[(&str, &str, &str, &str)] = &[
    ("create f", "family=f", "revoke f", ""),
    ("create f", "family=f", "cut subject=alice", ""),
    ("create f", "family=f", "cut client=web", ""),
    ("create f", "subject=alice client=web", "reauthenticate alice", ""),
    ("create f", "subject=alice client=web", "deny t client=web", ""),
    ("create f", "family=f", "suspend client=web", "resume client=web"),
    ("create f", "family=f", "suspend family=f", "resume family=f"),
    ("create f", "family=f", "suspend tenant", "resume tenant"),
    ("create f ip=10.0.0.7", "family=f", "cut ip=10.0.0.0/8", ""),
    // The family is bound to a session on a different device. Revoking the session's device must
    // also invalidate the family's access token.
    (
        "session s subject=alice device=desk ; create f session=s device=phone",
        "family=f",
        "cut device=desk",
        "",
    ),
    ("session s subject=alice ; create f session=s", "family=f", "end s", ""),
    // Family `f` comes from a token exchange, so its access token is revoked together with the
    // parent family `p`.
    ("create p client=app ; create f parent=p client=api", "family=f", "revoke p", ""),
    ("create p client=app ; create f parent=p client=api", "family=f", "cut client=app", ""),
    ("create p grant=g ; create f parent=p", "family=f", "end-grant g", ""),
    // In these cases, the token is added to the status list before the family or session in its
    // claims exists. That family or session is then created with a client or subject that differs
    // from the token's claims.
    ("", "family=f subject=alice client=web", "create f client=app ; cut client=app", ""),
    ("", "session=s subject=alice client=web", "session s subject=bob ; cut subject=bob", ""),
];

/// An access token has an indirect root if it can be revoked through something that its claims
/// don't name, such as a parent family. Only tokens with an indirect root need their status list
/// bit recomputed after every revocation.
#[test]
fn status_list_records_which_tokens_can_be_revoked_indirectly() {
    for (setup, token, has_indirect_roots) in [
        ("create f device=phone", "family=f", false),
        ("session s subject=alice ; create f session=s device=phone", "family=f", false),
        ("session s subject=alice device=desk ; create f session=s", "family=f", true),
        ("create p client=app ; create f parent=p client=api", "family=f", true),
        ("create f", "family=f subject=bob", true),
        ("", "family=f client=web", true),
        ("", "subject=alice client=web", false),
    ] {
        let mut story = Story::over(Memory::default());
        for line in ["tenant acme", "level 8", "issuer https://id.example"] {
            story.execute(line);
        }
        setup.split(" ; ").filter(|line| !line.is_empty()).for_each(|line| {
            story.execute(line);
        });
        story.execute(&format!("track t {token}"));

        let tenant = TenantId::new("acme").unwrap();
        let tracked_tokens = tracked::page(story.store(), &tenant, 0..1, 1).unwrap();
        assert_eq!(tracked_tokens[0].1.hangs_elsewhere, has_indirect_roots, "{setup}: {token}");
    }
}

#[test]
fn status_list_reflects_every_kind_of_revocation() {
    for (setup, token, invalidate, reactivate) in CASES {
        let mut story = Story::over(Memory::default());
        let mut list = StatusList::new(0);
        let tenant = TenantId::new("acme").unwrap();

        // Brings the list up to date, and reads the bit of the only token, at index 0.
        let mut is_denied = |story: &Story<Memory>| {
            let store = story.store();
            while !list.update_step(store, store.meta(), &tenant, 1).unwrap() {}
            list.bits()[0] & 1 == 1
        };

        for line in ["tenant acme", "level 8", "issuer https://id.example"] {
            story.execute(line);
        }
        for line in setup.split(" ; ").filter(|line| !line.is_empty()) {
            story.execute(line);
        }

        let reply = story.execute(&format!("track t {token}"));
        assert!(reply.contains("index: 0"), "{setup}: {reply}");
        assert!(!is_denied(&story), "{setup}: a new token should be active");

        for line in invalidate.split(" ; ") {
            let reply = story.execute(line);
            assert!(!reply.contains("INVALID"), "{line}: {reply}");
        }
        assert!(is_denied(&story), "{setup}, {token}: {invalidate} should deny the token");

        if !reactivate.is_empty() {
            story.execute(reactivate);
            assert!(!is_denied(&story), "{reactivate} should reactivate the token");
        }
    }
}
