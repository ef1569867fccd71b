//! `jeton why`: explains why a user was logged out. Combines the cluster's state with the nodes'
//! login history, which records when and from where each login was used.

mod listing;
mod suspensions;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use jeton_client::admin::{Admin, LoginHistory, LoginKind, WhoseLogins};
use jeton_client::{
    Consistency, Cut, Error, Families, FamilyId, FamilyView, LoginEvent, LoginEventKind, Position,
    Refusal, Reuse, RevocationCause, RevocationProgress, RevokedBy, SubjectId, Tenant,
};
use jeton_wire::causes;

use crate::data::token::opaque::TokenArgument;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{Connection, TenantFlag};
use jeton_cli_base::input::parse::family_id;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::refusal::{self, refused};
use jeton_cli_base::output::{Format, Printout, duration, time};

use listing::{LoginListing, describe_revoker, describe_web_session, web_session_to_json};

const NOTES: &str = "\
Nodes keep the history of logins for login_history_days.";

/// The arguments of `jeton why`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
#[command(override_usage = "jeton why [OPTIONS] <SUBJECT|TOKEN|--family <FAMILY>|--session <SID>>")]
pub struct WhyArgs {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: Connection,
    /// The tenant.
    #[command(flatten)]
    pub tenant: TenantFlag,
    /// Whose login.
    #[command(flatten)]
    pub whose: LoginSelector,
}

/// The login to explain.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct LoginSelector {
    /// A user, or any token of a login. With `-`, the token is read from standard input.
    #[arg(value_name = "SUBJECT|TOKEN")]
    pub token: Option<String>,
    /// The family of its tokens: 32 hexadecimal digits.
    #[arg(long, value_name = "FAMILY", value_parser = family_id)]
    pub family: Option<FamilyId>,
    /// All logins of this user.
    #[arg(long, value_name = "ID")]
    pub subject: Option<String>,
    /// All logins of this session.
    #[arg(long, value_name = "SID")]
    pub session: Option<String>,
}

impl LoginSelector {
    /// Decides whether the positional argument is a token, a family id or a subject.
    ///
    /// A family id or a long subject can't be distinguished from an opaque token by its syntax, so
    /// this function asks the cluster which of them exists. It tries the token first, because that
    /// lookup sends only a digest. The other lookups would send a valid token in plain text.
    async fn resolve(self, admin: &Admin, tenant: &Tenant, timeout: Duration) -> Result<Self> {
        let is_token =
            |argument: &str| argument == "-" || argument.contains(jeton_core::token::PREFIX);
        let Some(argument) = self.token.clone().filter(|argument| !is_token(argument)) else {
            return Ok(self);
        };

        if let Ok(TokenArgument::Opaque(token)) = TokenArgument::parse(&argument) {
            let consistency = Consistency::Linearizable;
            if none_if_refused(tenant.get_family_of(&token, consistency, timeout).await)?.is_some()
            {
                return Ok(self);
            }

            if let Ok(family) = family_id(&argument)
                && is_known_family(admin, tenant, family, timeout).await?
            {
                return Ok(Self { token: None, family: Some(family), ..self });
            }

            // The argument is neither a known token nor a known family id. Treat it as a subject if
            // it looks like an email address or names a user who has logins, and otherwise as an
            // unknown token.
            if !argument.contains('@') && !has_logins(tenant, &argument, timeout).await? {
                return Ok(self);
            }
        }

        Ok(Self { token: None, subject: Some(argument), ..self })
    }
}

/// Returns whether `name` is a valid subject that has active or ended logins.
async fn has_logins(tenant: &Tenant, name: &str, timeout: Duration) -> Result<bool> {
    if SubjectId::new(name).is_err() {
        return Ok(false);
    }
    let logins = list_all_families(tenant, Families::of_subject(name), timeout).await?;
    if !logins.is_empty() {
        return Ok(true);
    }

    // Find web sessions with a dry run. A listing would write `name`, which may be a token, to the
    // audit log.
    let counts = tenant.count_all_matching(&Cut::of_subject(name), timeout).await;
    Ok(none_if_refused(counts)?.is_some_and(|counts| counts.records + counts.redis_keys > 0))
}

/// Returns whether a family exists. The role `support` can only find it through the history.
async fn is_known_family(
    admin: &Admin,
    tenant: &Tenant,
    family: FamilyId,
    timeout: Duration,
) -> Result<bool> {
    let lookup = tenant.get_family(family, Consistency::Linearizable, timeout).await;
    if none_if_refused(lookup)?.is_some() {
        return Ok(true);
    }
    let query = WhoseLogins::Family(family);
    let history = admin.login_history(tenant.id().as_str(), &query, timeout).await;
    Ok(history.is_ok_and(|history| !history.logins.is_empty()))
}

/// Lists the web sessions of the selected subject, if there is one. If one of `families` has ended,
/// also lists the families of its user, to learn who has ended them.
async fn fetch_listing(
    admin: &Admin,
    tenant: &Tenant,
    subject: Option<&str>,
    families: &[FamilyView],
    timeout: Duration,
) -> LoginListing {
    let ended_family = families.iter().find(|family| family.dead.is_some());
    let mut kinds = Vec::new();
    if subject.is_some() {
        kinds.extend([LoginKind::Record, LoginKind::RedisKey]);
    }
    if ended_family.is_some() {
        kinds.push(LoginKind::Family);
    }

    let user = subject.or(ended_family.map(|family| family.subject.as_str()));
    LoginListing::fetch(admin, tenant.id().as_str(), user.unwrap_or_default(), &kinds, timeout)
        .await
}

/// Returns `None` if the cluster refused the read or denied permission, and passes other errors on.
/// Denials are expected for the role `support`, which may list logins but may not fetch a login by
/// its id.
fn none_if_refused<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(Error::Refused(_) | Error::Denied { .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// Maps the position of a revocation to its criteria, or to `None` if the cluster refused to return
/// them.
type CriteriaByPosition = BTreeMap<Position, Option<RevocationProgress>>;

/// Fetches the criteria of the cutoffs and predicates that revoked `logins`. An old revocation that
/// the cluster has already removed maps to `None`.
async fn fetch_criteria(
    tenant: &Tenant,
    logins: &[FamilyView],
    timeout: Duration,
) -> Result<CriteriaByPosition> {
    let mut by_position = CriteriaByPosition::new();
    for login in logins {
        if let Some(Refusal::Revoked(by)) = &login.dead
            && matches!(by.cause, RevocationCause::Cutoff | RevocationCause::Predicate)
            && let Entry::Vacant(entry) = by_position.entry(by.position)
        {
            let lookup_result =
                tenant.revocation(by.position, Consistency::Linearizable, timeout).await;
            entry.insert(none_if_refused(lookup_result)?.map(|read| read.value));
        }
    }
    Ok(by_position)
}

/// Prints the state and the history of each selected login, and the suspensions that affect it.
pub async fn run(args: WhyArgs, format: Format) -> Result<Exit> {
    let timeout = args.connection.timeout;
    let client = connect::client(&args.connection).await?;
    let tenant = client.tenant(&args.tenant.tenant)?;

    let selector = args.whose.resolve(&client.admin(), &tenant, timeout).await?;
    let (lookup, query) = find_logins(&tenant, selector, timeout).await?;
    let history = client.admin().login_history(tenant.id().as_str(), &query, timeout).await;
    // Older releases have no login history, and the caller may lack permission to read it.
    let history_error =
        history.as_ref().err().map(|error| format!("The history can't be read: {error}."));
    let history = history.unwrap_or_default();

    // A refused or denied look-up is not an error if the history of logins has matching events.
    // Those events can explain a login that the cluster has removed or won't return.
    let is_in_history = !history.events.is_empty() || !history.logins.is_empty();
    let mut logins = match lookup {
        Err(Error::Refused(_) | Error::Denied { .. }) if is_in_history => Vec::new(),
        lookup => lookup?,
    };
    for login in &history.logins {
        if logins.iter().all(|known| known.family != login.family) {
            logins.push(login.clone());
        }
    }
    logins.sort_by_key(|login| login.created);

    let subject = if let WhoseLogins::Subject(subject) = &query { Some(&**subject) } else { None };
    let suspension_notes =
        suspensions::notes(&client.admin(), tenant.id().as_str(), subject, &logins, timeout).await;
    let listing = fetch_listing(&client.admin(), &tenant, subject, &logins, timeout).await;
    let is_empty = logins.is_empty()
        && listing.web_sessions.is_empty()
        && history.events.is_empty()
        && suspension_notes.is_empty();
    let hint = is_empty.then(|| {
        format!(
            "Check the spelling, including capital letters, and the tenant: it is {}. A session's \
             id needs --session. For sessions without refresh tokens, use jeton session list USER \
             --ended.",
            tenant.id()
        )
    });

    let criteria = fetch_criteria(&tenant, &logins, timeout).await;
    let criteria_error =
        criteria.as_ref().err().map(|error| format!("The criteria can't be read: {error}."));

    let report =
        build_report(&logins, &listing, &history, &criteria.unwrap_or_default(), history_error);
    let report =
        report.notes(criteria_error).notes(listing.gap).notes(hint).notes(listing.ownerless);
    format.print(&Printout::default().notes(suspension_notes).and(report))?;
    Ok(Exit::Ok)
}

/// Returns the selected logins and the query for their history. The cluster lists a login until 24
/// hours after it ends.
///
/// If the look-up of a single login fails, the error is in the inner `Result`, so that the caller
/// can still query the history.
async fn find_logins(
    tenant: &Tenant,
    selector: LoginSelector,
    timeout: Duration,
) -> Result<(Result<Vec<FamilyView>, Error>, WhoseLogins)> {
    if let Some(token) = selector.token {
        let token = TokenArgument::read(&token)?;
        let consistency = Consistency::Linearizable;
        let lookup = match &token {
            TokenArgument::Native(token) => tenant.get_family_of(token, consistency, timeout).await,
            TokenArgument::Opaque(token) => tenant.get_family_of(token, consistency, timeout).await,
        };

        let family = match (&lookup, &token) {
            (Ok(login), _) => login.value.family,
            (Err(_), TokenArgument::Native(token)) => token.family(),
            // The look-up failed, and an opaque token doesn't contain its family's id. Query the
            // history of logins with an all-zero id, which matches no event.
            (Err(_), TokenArgument::Opaque(_)) => FamilyId([0; 16]),
        };
        return Ok((lookup.map(|login| vec![login.value]), WhoseLogins::Family(family)));
    }

    if let Some(family) = selector.family {
        let lookup = tenant.get_family(family, Consistency::Linearizable, timeout).await;
        return Ok((lookup.map(|login| vec![login.value]), WhoseLogins::Family(family)));
    }

    let (families, query) = if let Some(subject) = selector.subject {
        (Families::of_subject(&subject), WhoseLogins::Subject(subject))
    } else {
        let session = selector.session.unwrap_or_default();
        (Families::of_session(&session), WhoseLogins::Session(session))
    };
    Ok((Ok(list_all_families(tenant, families, timeout).await?), query))
}

/// One login's part of the report.
struct LoginReport<'a> {
    json_fields: Printout,
    description: String,
    events: Vec<&'a LoginEvent>,
}

impl LoginReport<'_> {
    fn into_json(self) -> Printout {
        let history = self.events.into_iter().map(event_to_json);
        self.json_fields.json("why", self.description).parts("history", history)
    }
}

/// Builds the report by joining the logins' current state with their history.
fn build_report(
    logins: &[FamilyView],
    listing: &LoginListing,
    history: &LoginHistory,
    criteria: &CriteriaByPosition,
    history_error: Option<String>,
) -> Printout {
    let mut events_by_family = BTreeMap::<_, Vec<_>>::new();
    for event in &history.events {
        events_by_family.entry(event.family).or_default().push(event);
    }

    let mut entries = Vec::new();
    for login in logins {
        let revoker = listing.revoker(login.family);
        let events = events_by_family.remove(&login.family).unwrap_or_default();
        let refusal_printout = login.dead.clone().map(|refusal| refused(refusal).json_only());
        let json_fields = Printout::default()
            .json("family", login.family.to_string())
            .json("client", login.client.to_string())
            .json("active", login.dead.is_none())
            .json_if("ip", login.ip.as_deref())
            .json_if("ended_by", revoker)
            .part("dead", refusal_printout);
        let description = describe_login(login, &events, criteria) + &describe_revoker(revoker);
        entries.push(LoginReport { json_fields, description, events });
    }

    let mut web_sessions = Vec::new();
    for session in &listing.web_sessions {
        // A web session's fingerprint is the beginning of its id in the history.
        let id =
            events_by_family.keys().find(|id| id.to_string().starts_with(&session.id)).copied();
        let events = id.and_then(|id| events_by_family.remove(&id)).unwrap_or_default();
        web_sessions.push(LoginReport {
            json_fields: web_session_to_json(session),
            description: describe_web_session(session),
            events,
        });
    }

    // The remaining events belong to families that the cluster did not return. Describe those
    // logins from their events alone.
    for (family, events) in events_by_family {
        // A web session that is missing from an incomplete listing may still be active.
        if listing.gap.is_some() && events.iter().all(|event| is_unexpired_sign_in(event)) {
            continue;
        }
        let json_fields = Printout::default()
            .json("family", family.to_string())
            .json("client", events[0].client.to_string())
            .json("active", false);
        let description = describe_from_history(&events);
        entries.push(LoginReport { json_fields, description, events });
    }

    // Warn that events may be missing, unless at least one node has recorded every event since the
    // oldest of these logins was created.
    let earliest_login = logins.iter().map(|login| login.created_at).min();
    let is_partial =
        earliest_login.is_some_and(|at| !history.members.iter().any(|member| member.knows_all(at)));
    let partial_note =
        "No node has the whole history of this, so events may be missing here.".to_owned();
    let missing_history_note = history_error.or(is_partial.then_some(partial_note));
    let empty_note = (entries.is_empty() && web_sessions.is_empty())
        .then_some("No login was found, active or ended.");

    let mut printout = Printout::default();
    for (index, LoginReport { description, events, .. }) in
        entries.iter().chain(&web_sessions).enumerate()
    {
        let description = if index == 0 { description.clone() } else { format!("\n{description}") };
        printout =
            printout.note(description).notes(events.iter().filter_map(|event| format_event(event)));
    }

    let members = history.members.iter().map(|member| {
        Printout::default()
            .json("node_id", member.node_id)
            .json("since_unix_ms", member.since.map(|since| since.0))
            .json("lost", member.lost)
    });
    printout
        .notes(empty_note)
        .notes(missing_history_note)
        .parts("logins", entries.into_iter().map(LoginReport::into_json))
        .parts("web_sessions", web_sessions.into_iter().map(LoginReport::into_json))
        .parts("members", members)
}

async fn list_all_families(
    tenant: &Tenant,
    query: Families,
    timeout: Duration,
) -> Result<Vec<FamilyView>> {
    let query = query.include_dead();
    let mut all_families = Vec::new();
    let mut next_page_token = None;
    loop {
        let page = tenant.list_families(&query, next_page_token.as_deref(), timeout).await?.value;
        all_families.extend(page.families);
        next_page_token = page.next;
        if next_page_token.is_none() {
            return Ok(all_families);
        }
    }
}

/// Returns sentences that describe a login for the operator: its current state and, if it has
/// ended, the reason.
fn describe_login(
    login: &FamilyView,
    events: &[&LoginEvent],
    criteria: &CriteriaByPosition,
) -> String {
    let device = login.device.as_ref().map(|device| format!(" on {device}")).unwrap_or_default();
    let intro = format!("The login of {} at {}{device}", login.subject, login.client);
    let last_refresh = match login.generation.0 {
        0 => "It was never refreshed".to_owned(),
        _ => format!("It was last refreshed at {}", time::format(login.rotated_at.0)),
    };

    // `dead` is the reason why the login can't be used, and `by` describes the revocation or
    // suspension.
    match &login.dead {
        None => format!(
            "{intro} is active. {last_refresh}, and ends at {} if it isn't refreshed before.",
            time::format(login.idle_expires_at.0.min(login.expires_at.0)),
        ),
        Some(Refusal::Revoked(by) | Refusal::Suspended(by)) => {
            let (reason, advice) =
                describe_cause(by, events, criteria.get(&by.position).and_then(Option::as_ref));
            let may_be_inherited =
                by.cause == RevocationCause::Family && login.parent.is_some() && by.position.0 > 0;
            let reason = if may_be_inherited {
                "this login, or the one that it was exchanged from, was revoked"
            } else {
                reason.as_str()
            };
            // Without any rotation, the framework has reported the theft, by its own grace.
            let grace = if by.cause != RevocationCause::Reuse || login.generation.0 == 0 {
                String::new()
            } else if login.grace.0 == 0 {
                " This login's grace, the time for repeating a refresh, was 0.".to_owned()
            } else {
                format!(" Its grace was {}.", duration::format(login.grace.0))
            };
            format!("{intro} {}{grace}{advice}", refusal::describe_revocation(by, reason))
        }
        Some(Refusal::Expired { .. }) => {
            let idle_expiry = login.idle_expires_at.0;
            let lifetime_expired = login.expires_at.0 <= idle_expiry;
            let reason = if lifetime_expired {
                "its lifetime was over"
            } else {
                "nothing refreshed it in time"
            };
            let expiry_time = time::format(login.expires_at.0.min(idle_expiry));
            format!("{intro} ended at {expiry_time}, because {reason}. {last_refresh}.")
        }
        Some(other) => format!("{intro} is not active: {}.", jeton_wire::refusal::message(other)),
    }
}

/// Describes when and why a login ended, using only its history events, because its family is no
/// longer available.
fn describe_from_history(events: &[&LoginEvent]) -> String {
    let intro = format!("A login at {} has ended", events[0].client);
    for event in events.iter().rev() {
        match &event.kind {
            LoginEventKind::Revoked(by) => {
                let (reason, _advice) = describe_cause(by, events, None);
                return format!("{intro} at {}, because {reason}.", time::format(by.at.0));
            }
            LoginEventKind::SignedIn(expires_at) if !is_unexpired_sign_in(event) => {
                return format!("{intro} at {} at the latest.", time::format(expires_at.0));
            }
            _ => {}
        }
    }
    format!("{intro}.")
}

fn is_unexpired_sign_in(event: &LoginEvent) -> bool {
    matches!(event.kind, LoginEventKind::SignedIn(expires_at) if time::now() < expires_at)
}

/// Formats an event as a line of text. Skips revocations, which the login's description covers.
fn format_event(event: &LoginEvent) -> Option<String> {
    let description = match &event.kind {
        LoginEventKind::SignedIn(_) => format!("signed in{}", describe_source(event)),
        LoginEventKind::Refreshed(elapsed) => {
            format!(
                "refreshed after {}{}",
                duration::format_rounded(elapsed.0),
                describe_source(event)
            )
        }
        LoginEventKind::Reused(reuse) => {
            format!("a spent refresh token was presented again{}", describe_reuse(event, reuse))
        }
        LoginEventKind::Revoked(_) => return None,
    };
    Some(format!("  {}  {description}", time::format(event.at.0)))
}

fn describe_source(event: &LoginEvent) -> String {
    let ip = event.ip.as_ref().map(|ip| format!(" from {ip}")).unwrap_or_default();
    let device = event.device.as_ref().map(|device| format!(" on {device}")).unwrap_or_default();
    format!("{ip}{device}")
}

/// Describes the reuse of a spent token: from which address and by which OAuth client the token was
/// presented, and how long after its rotation.
fn describe_reuse(event: &LoginEvent, reuse: &Reuse) -> String {
    let age_suffix = reuse
        .age
        .map(|age| format!(", {} after it was exchanged", duration::format_rounded(age.0)));
    format!(
        "{} (client {}{})",
        describe_source(event),
        event.client,
        age_suffix.unwrap_or_default()
    )
}

/// Returns a description of a revocation's cause, and advice for the operator.
fn describe_cause(
    revoked_by: &RevokedBy,
    events: &[&LoginEvent],
    revocation: Option<&RevocationProgress>,
) -> (String, String) {
    if revoked_by.cause == RevocationCause::Reuse {
        let reuse_details = events.iter().find_map(|event| match &event.kind {
            LoginEventKind::Reused(reuse) if event.position == revoked_by.position => {
                Some(describe_reuse(event, reuse))
            }
            _ => None,
        });
        let reuse_details = reuse_details.unwrap_or_default();
        let reason = format!(
            "a spent refresh token was presented again{reuse_details}, so it may have been stolen"
        );
        let advice = " If logins from before a theft are still active, end them with jeton revoke. \
                      If the app itself has repeated a refresh, your authorization server should \
                      give new logins more grace.";
        return (reason, advice.to_owned());
    }

    let advice = if revocation.is_some_and(|progress| !progress.matching.is_exact()) {
        format!(" See, with the same --tenant: jeton revocation show {}", revoked_by.position)
    } else {
        String::new()
    };
    let criteria = revocation.map(|progress| (&progress.matching, &progress.kept));
    (causes::describe_revocation(revoked_by, criteria), advice)
}

fn event_to_json(event: &LoginEvent) -> Printout {
    let printout = Printout::default()
        .json("at_unix_ms", event.at.0)
        .json("client", event.client.as_str())
        .json_if("device", event.device.as_ref().map(|device| device.as_str()))
        .json_if("ip", event.ip.as_deref());
    match &event.kind {
        LoginEventKind::SignedIn(expires_at) => {
            printout.json("event", "signed_in").json("until_unix_ms", expires_at.0)
        }
        LoginEventKind::Refreshed(elapsed) => {
            printout.json("event", "refreshed").json("after_ms", elapsed.0)
        }
        LoginEventKind::Reused(reuse) => printout
            .json("event", "reused")
            .json("revoked", reuse.revoked)
            .json_if("age_ms", reuse.age.map(|age| age.0)),
        LoginEventKind::Revoked(by) => {
            printout.json("event", "revoked").json("cause", refusal::cause(by.cause))
        }
    }
}
