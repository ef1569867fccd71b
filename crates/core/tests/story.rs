//! An interpreter for stories: test scripts that send commands to the state machine and print its
//! replies.
//!
//! ```text
//! clock +5s                                  advances the clock
//! hosts ahead=10m · hosts behind=9s · hosts  sets the hosts' clocks against the cluster's
//! disk full · disk free                      whether the leader refuses rotations
//! tenant acme burst=2 rate=1 shadow=on       creates a tenant, which later commands use
//! in acme                                    switches to an existing tenant
//! create f subject=alice client=web          a family; its first token is f.0; `opaque=yes`
//! rotate f.0 id=a age=5s client=web          its successor is f.1; `secret=` forges another
//! rotate f.0 mint=x losers=adopt seal=no     opaque: the successor's text is x; see `secret=`
//! crowd f.0 16                               sixteen racing rotations that request adoption
//! spin f.0 16                                sixteen rotations, one after the other
//! touch f.1 · update f · revoke f · revoke-token f.0 · cut subject=alice · sweep 10
//! reauthenticate alice                       revokes her logins that were authenticated earlier
//! session s subject=alice · touch-session s · end s · create f session=s
//! suspend subject=alice · resume client=web · suspend family=f · suspend tenant
//! show-session s · sessions alice max=2 after=s ended=yes · clients s
//! key · compromise 1 · settings … · digest   maintenance
//! level 1                                    raises the cluster's level
//! acquire l by=a ttl=10s wait=5s id=x        a lock: see `locks`
//! put code/c value=v lifetime=1m             a record: see `records`
//! times 300 put k/# value=v                  three hundred commands; prints the last reply
//! failover                                   discards the lease time since the last entry
//! redis SET a 1 EX 9 ; GET a                 keys of the Redis protocol: see `redis`
//! transact if=absent:k/c & put k/c & else …    an atomic transaction; see `transact`
//! deny t client=web expires=5m               revokes an access token
//! create f grant=g parent=e · end-grant g    optional roots
//! create f opaque=yes issued=5m              imports a token that was issued at +5m
//! show f · validate f.1 · rows · sealed f    reads
//! show-tenant · tenants max=2 · kinds        administrative reads
//! feed after=3.0 · snapshot                  the revocation feed
//! list subject=alice dead=yes by=2           families, two rows of the index at a time
//! cut ip=10.0.0.0/8 except=f · count …       predicates: see `revocations`
//! track t client=web · stream s · streams    Shared Signals: see `signals`
//! invite i · claim i key=b · show-trust      members' keys and invitations: see `trust`
//! check jti=t client=web position=3.0 issued=1m · check family=f
//! one ; two                                  applies two commands in one log entry
//! ```
//!
//! In the output, a reply starts with its position, as `index.offset`, and a line with `!` is an
//! event.
//!
//! The interpreter also checks three invariants for every entry: a follower that applies the
//! encoded entry reaches the same state, a rotation that can be served without a log entry gets the
//! same reply either way, and the state's digest matches its rows.

mod ends;
mod identities;
mod locks;
mod reads;
mod records;
pub mod redis;
mod revocations;
mod sessions;
pub mod shown;
mod signals;
pub mod store;
mod transact;
mod trust;
mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::codec;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::level::Level;
use jeton_core::read::{self, DecodedTenants, RotationDryRun};
use jeton_core::reply::*;
use jeton_core::tables::digest::row_digest;

use shown::ReplyCoverage;
use store::{Memory, Store};
use words::StoryCommand;

/// The initial time of every story.
pub const T0: UnixMs = UnixMs(1_800_000_000_000);

/// Derives a 16-byte id from a name.
fn id_from_name(word: &str) -> [u8; 16] {
    let digest = row_digest(b"story", word.as_bytes());
    digest.to_be_bytes()
}

/// Collects the replies, events and notices of one entry.
#[derive(Default)]
pub struct ReplyCollector {
    pub replies: Vec<Reply>,
    pub events: Vec<Event>,
    pub notices: Vec<LeaseNotice>,
    pub key_notices: Vec<KeyNotice>,
}

impl ApplyObserver for ReplyCollector {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, index: usize, reply: Reply) {
        assert_eq!(index, self.replies.len(), "replies must arrive in command order");
        self.replies.push(reply);
    }
    fn event(&mut self, event: Event) {
        self.events.push(event);
    }
    fn key_notice(&mut self, _: &TenantId, _: u8, notice: KeyNotice) {
        self.key_notices.push(notice);
    }
    fn lease(&mut self, notice: LeaseNotice) {
        self.notices.push(notice);
    }
}

/// The reply sink of a follower, which has no waiting callers.
struct FollowerReplies;

impl ApplyObserver for FollowerReplies {
    fn wants_replies(&self) -> bool {
        false
    }
    fn reply(&mut self, _: usize, _: Reply) {
        panic!("a follower must not receive replies");
    }
    fn event(&mut self, _: Event) {}
}

/// The state of the interpreter while it runs a story (a test script of commands) against a store.
pub struct Story<S> {
    store: S,
    /// A second replica, which must stay identical to `store`.
    follower: Memory,
    /// Whether the output includes Redis pub/sub messages.
    is_subscribed: bool,
    index: u64,
    now: UnixMs,
    /// The time by which the next entry advances the lease clock, which measures the leases of
    /// locks.
    pending_lease_time: DurationMs,
    /// The offset of the hosts' clocks, which each entry carries.
    hosts_ahead_ms: i64,
    is_disk_full: bool,
    tenant: TenantId,
    /// The digests of issued tokens, by family name and generation.
    tokens: BTreeMap<(String, u64), SecretDigest>,
    /// Families whose tokens are opaque.
    opaque_families: BTreeSet<String>,
    request_count: u64,
    /// The paginated listing of records in progress. The script command `more` fetches its next
    /// page.
    listing: Option<records::RecordListingState>,
    /// The number of rotations generated so far by the script command `crowd`, which rotates one
    /// token many times to simulate a race.
    racing_rotation_count: u64,
    /// Which operations have returned which replies.
    coverage: ReplyCoverage,
    /// The versions of the watched Redis keys at the time of the `watch`.
    watched_keys: Vec<RedisKeyGuard>,
}

/// Runs the commands of a transcript, and returns the transcript with the actual replies.
pub fn run<S: Store>(text: &str, story: &mut Story<S>) -> String {
    let mut out = String::new();
    let mut in_reply = false;
    for line in text.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            writeln!(out, "{line}").unwrap();
            out.push_str(&story.execute(command));
            story.store.after_command();
            in_reply = true;
        } else if line.is_empty() || line.starts_with('#') {
            writeln!(out, "{line}").unwrap();
            in_reply = false;
        } else {
            assert!(in_reply, "output without a preceding command: {line}");
        }
    }
    out
}

impl<S: Store> Story<S> {
    /// Creates an interpreter for an empty store.
    pub fn over(store: S) -> Self {
        Self {
            store,
            follower: Memory::default(),
            index: 0,
            now: T0,
            pending_lease_time: DurationMs(0),
            hosts_ahead_ms: 0,
            is_disk_full: false,
            tenant: TenantId::new("nobody").unwrap(),
            tokens: BTreeMap::new(),
            opaque_families: BTreeSet::new(),
            request_count: 0,
            listing: None,
            racing_rotation_count: 0,
            coverage: ReplyCoverage::default(),
            watched_keys: Vec::new(),
            is_subscribed: false,
        }
    }

    /// Returns the underlying store.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// Returns the distinct pairs of operation and reply that occurred.
    pub fn into_coverage(self) -> BTreeSet<(String, String)> {
        self.coverage.all
    }

    /// Returns the operation name and reply label of each reply since the previous call of this
    /// method, oldest first.
    pub fn take_replies(&mut self) -> Vec<(String, String)> {
        std::mem::take(&mut self.coverage.replies)
    }

    /// Executes one line of the story, and returns its output.
    pub fn execute(&mut self, line: &str) -> String {
        let mut out = String::new();

        // First handle the script commands that the general parser can't: they have their own
        // syntax, or expand into several other commands.
        if let Some(spin) = line.strip_prefix("spin ") {
            return self.rotate_repeatedly(spin);
        }
        if let Some(crowd) = line.strip_prefix("crowd ") {
            return self.race_rotations(crowd);
        }
        if let Some(seconds) = line.strip_prefix("serve ") {
            return self.serve_for_seconds(seconds);
        }
        if let Some(minutes) = line.strip_prefix("run ") {
            return self.idle_for_minutes(minutes);
        }
        if let Some(line) = line.strip_prefix("redis ") {
            return self.run_redis_line(line);
        }
        if let Some(times) = line.strip_prefix("times ") {
            return self.execute_repeatedly(times);
        }

        // Reads run immediately. All writes of the line go into one log entry.
        let mut commands = Vec::new();
        for part in line.split(" ; ") {
            let story_command = StoryCommand::new(part);
            match self.execute_read(&story_command) {
                Some(output) => out.push_str(&output),
                None => commands.push((self.build_command(&story_command), story_command)),
            }
        }
        if !commands.is_empty() {
            out.push_str(&self.apply_entry(commands));
        }
        out
    }

    /// Executes `spin f.0 16`: 16 consecutive rotations, starting at `f.0`. Returns the last reply.
    fn rotate_repeatedly(&mut self, line: &str) -> String {
        let (token, times) = line.split_once(' ').expect("usage: spin TOKEN COUNT");
        let (family, first) = token.split_once('.').expect("family.generation");
        let first: u64 = first.parse().unwrap();
        let repeat_count: u64 = times.parse().unwrap();

        let rotations = first..first + repeat_count;
        rotations
            .map(|generation| self.execute(&format!("rotate {family}.{generation}")))
            .last()
            .unwrap()
    }

    /// Executes `times 2000 put k/#`: repeats the command with `#` counting from 1, in entries of
    /// up to 1,000 commands. Returns the last reply.
    fn execute_repeatedly(&mut self, line: &str) -> String {
        let (times, line) = line.split_once(' ').expect("usage: times COUNT COMMAND");
        let repeat_count: u64 = times.parse().unwrap();

        let mut last_output = String::new();
        for from in (1..=repeat_count).step_by(1_000) {
            let numbers = from..=repeat_count.min(from + 999);
            let lines = numbers.map(|n| line.replace('#', &n.to_string()));
            last_output = self.execute(&lines.collect::<Vec<_>>().join(" ; "));
        }

        // Indented lines are events and notices, not replies.
        let output = last_output.lines().rfind(|line| !line.starts_with(' ')).unwrap();
        format!("{output}\n")
    }

    /// Executes `serve 30`: applies one entry per second for 30 s. In contrast, `clock +30s` leaves
    /// a gap between entries, which the state machine treats as an outage.
    fn serve_for_seconds(&mut self, seconds: &str) -> String {
        let mut clock_output = String::new();
        for _ in 0..seconds.parse::<u32>().unwrap() {
            clock_output = self.execute("clock +1s");
            self.execute("digest");
        }
        clock_output
    }

    /// Executes a script command such as `run 10`, which simulates 10 minutes without requests.
    /// Each minute, it advances the clock and applies one log entry that only requests a state
    /// digest.
    fn idle_for_minutes(&mut self, minutes: &str) -> String {
        let minutes = 0..minutes.parse::<u32>().unwrap();
        let mut clock_output = String::new();
        for _ in minutes {
            clock_output = self.execute("clock +1m");
            self.execute("digest");
        }
        clock_output
    }

    /// Executes `crowd f.0 16`: 16 racing rotations of `f.0`, with the successors `crowd-0`,
    /// `crowd-1` and so on. Returns the last reply.
    fn race_rotations(&mut self, line: &str) -> String {
        let (token, times) = line.split_once(' ').expect("usage: crowd TOKEN COUNT");
        let from = self.racing_rotation_count;
        self.racing_rotation_count += times.parse::<u64>().unwrap();
        let losers = from..self.racing_rotation_count;
        let rotate = |n| self.execute(&format!("rotate {token} mint=crowd-{n} losers=adopt"));
        losers.map(rotate).last().unwrap()
    }

    /// Returns the request id and request age from a script command's options `id=` and `age=`.
    /// Generates a new id if `id=` is missing, and returns `None` for `id=none`.
    fn request(&mut self, words: &StoryCommand) -> Option<RequestName> {
        if words.get("id") == Some("none") {
            return None;
        }

        self.request_count += 1;
        let default_name = format!("request {}", self.request_count);
        let id = RequestId(id_from_name(words.get("id").unwrap_or(&default_name)));
        let age = words.get("age").map_or(DurationMs(0), words::parse_duration);
        Some(RequestName { id, age })
    }

    fn build_command(&mut self, words: &StoryCommand) -> Command {
        let is_maintenance =
            matches!(words.verb(), "sweep" | "digest" | "expire" | "mark" | "level" | "back");
        let request = if is_maintenance { None } else { self.request(words) };
        if words.verb() == "tenant" {
            self.tenant = TenantId::new(words.noun()).unwrap();
        }

        let operation = self.build_operation(words, request);
        let tenant = (!is_maintenance).then(|| self.tenant.clone());
        Command { tenant, request, operation, caller: None }
    }

    fn build_operation(&mut self, words: &StoryCommand, request: Option<RequestName>) -> Operation {
        let reason = words.get("reason").map(Arc::from);
        let client = words.get("client").map(|name| ClientId::new(name).unwrap());
        let device = words.get("device").map(|name| DeviceId::new(name).unwrap());
        let web_client = || ClientId::new("web").unwrap();
        let key = || KeyMaterial([self.request_count as u8; 32]);

        match words.verb() {
            "tenant" => Operation::CreateTenant(CreateTenant {
                reuse_name: words.get("reuse").is_some(),
                settings: words.settings().applied_to(&TenantSettings::default()),
                key: key(),
            }),
            "settings" => {
                let version = words.number("version");
                Operation::SetTenant(SetTenant { changes: words.settings(), version })
            }
            "key" => Operation::RotateTenantKey(RotateTenantKey { key: key() }),
            "compromise" => {
                let kid = Kid(words.noun().parse().unwrap());
                Operation::MarkKeyCompromised(MarkKeyCompromised { kid })
            }
            "create" => self.build_create_family(words).into(),
            "rotate" => Operation::Rotate(Box::new(Rotate {
                token: self.token(words),
                successor: SecretDigest(match words.get("mint") {
                    Some(text) => id_from_name(text),
                    None => id_from_name(&format!("{request:?} of {}", words.noun())),
                }),
                seal: match words.get("seal") {
                    None => Bytes::from(format!("seal of {}", words.noun())),
                    Some(_) => Bytes::new(),
                },
                losers: words.get("losers").map_or(Losers::Replay, |_| Losers::Adopt),
                client: client.unwrap_or_else(web_client),
                binding: parse_binding(words),
                origin: Origin { device, ip: words.get("ip").map(Arc::from) },
            })),
            "touch" => Operation::Touch(Touch {
                token: self.token(words),
                undelivered: words.get("undelivered").is_some(),
                only_own_rotation: words.get("own").is_some(),
            }),
            "update" => Operation::UpdateFamily(Box::new(UpdateFamily {
                family: FamilyId(id_from_name(words.noun())),
                version: words.number("version").unwrap_or(1),
                attributes: words.attributes(),
                payload: words.get("payload").map(|text| Bytes::from(text.to_owned())),
                grace: words::grace(words),
            })),
            "revoke" => {
                let family = FamilyId(id_from_name(words.noun()));
                Operation::RevokeFamily(RevokeFamily {
                    family,
                    reason,
                    reused_from: records::parse_reused_from(words),
                })
            }
            "revoke-token" => Operation::RevokeToken(RevokeToken {
                token: self.token(words),
                client: client.unwrap_or_else(web_client),
            }),
            "cut" => revocations::parse_operation(words),
            "mark" => revocations::parse_sweep_step(&self.tenant, words),
            "deny" => Operation::RevokeAccessToken(RevokeAccessToken {
                jti: Jti::new(words.noun()).unwrap(),
                client: client.unwrap_or_else(web_client),
                expires_at: match words.get("expired") {
                    Some(ago) => Some(self.now.minus(words::parse_duration(ago)).into()),
                    None => words
                        .get("expires")
                        .map(|span| self.now.plus(words::parse_duration(span)).into()),
                },
            }),
            "reauthenticate" => {
                let subject = SubjectId::new(words.noun()).unwrap();
                Operation::RequireReauthentication(RequireReauthentication { subject, reason })
            }
            "session" => sessions::parse_create(words).into(),
            "touch-session" => sessions::parse_touch(words).into(),
            "end-grant" => {
                let grant = GrantId::new(words.noun()).unwrap();
                Operation::RevokeGrant(RevokeGrant { grant, reason })
            }
            "end" => {
                let session = sessions::session(words.noun());
                Operation::EndSession(EndSession { session, reason })
            }
            "suspend" => Operation::Suspend(Suspend { what: sessions::suspendable(words), reason }),
            "resume" => Operation::Resume(Resume { what: sessions::suspendable(words) }),
            "sweep" => {
                let rows_max = words.noun().parse().unwrap();
                Operation::Sweep(Sweep { rows_max })
            }
            "digest" => Operation::DigestAt,
            "level" => Operation::RaiseLevel(Level(words.noun().parse().unwrap())),
            "back" => {
                let to = T0.plus(words::parse_duration(words.noun()));
                Operation::SetClockBack(SetClockBack { to })
            }
            "transact" => self.transact(words, request),
            other => match locks::parse_operation(words)
                .or_else(|| records::parse_operation(words))
                .or_else(|| identities::parse_operation(words, &self.tenant))
                .or_else(|| trust::parse_operation(words))
                .or_else(|| signals::parse_operation(words, &self.tenant, self.now))
            {
                Some(operation) => operation,
                None => panic!("unknown story command: {other}"),
            },
        }
    }

    fn build_create_family(&mut self, words: &StoryCommand) -> CreateFamily {
        let name = words.noun().to_owned();

        // The option `again=` creates a new family under the name of an earlier family, so forget
        // the earlier family's tokens.
        if words.get("again").is_some() {
            self.tokens.retain(|(known, _), _| *known != name);
        }

        let first_token_name = format!("first of {name}");
        let digest = SecretDigest(id_from_name(words.get("mint").unwrap_or(&first_token_name)));
        self.tokens.entry((name.clone(), 0)).or_insert(digest);
        let opaque = words.get("opaque").is_some();
        if opaque {
            self.opaque_families.insert(name.clone());
        }

        CreateFamily {
            opaque,
            device: words.get("device").map(|name| DeviceId::new(name).unwrap()),
            binding: parse_binding(words),
            ip: words.get("ip").map(Arc::from),
            attributes: words.attributes().unwrap_or_default(),
            payload: Bytes::from(words.get("payload").unwrap_or_default().to_owned()),
            lifetime: words.get("lifetime").map(words::parse_duration),
            idle: words.get("idle").map(words::parse_duration),
            grace: words::grace(words),
            authenticated_at: words.get("authenticated").map(words::parse_position),
            cap: words.cap(),
            session: words.get("session").map(sessions::session),
            code: records::parse_code(words),
            grant: words.get("grant").map(|name| GrantId::new(name).unwrap()),
            parent: words.get("parent").map(|name| FamilyId(id_from_name(name))),
            issued_at: words
                .get("issued")
                .map(|after| T0.plus(words::parse_duration(after)).into()),
            ..CreateFamily::new(
                FamilyId(id_from_name(&name)),
                digest,
                SubjectId::new(words.get("subject").unwrap_or("alice")).unwrap(),
                ClientId::new(words.get("client").unwrap_or("web")).unwrap(),
            )
        }
    }

    /// Looks up the token named `family.generation`. `secret=` replaces its secret.
    fn token(&self, words: &StoryCommand) -> PresentedRefreshToken {
        let (family, generation) = words.noun().split_once('.').expect("family.generation");
        let generation: u64 = generation.parse().unwrap();
        let known_digest = self.tokens.get(&(family.to_owned(), generation)).copied();
        let digest = match words.get("secret") {
            Some(secret) => SecretDigest(id_from_name(secret)),
            None => known_digest.unwrap_or(SecretDigest(id_from_name("never made"))),
        };

        if self.opaque_families.contains(family) && words.get("native").is_none() {
            return PresentedRefreshToken::Opaque(digest);
        }
        PresentedRefreshToken::Native(PresentedNativeToken {
            kid: Kid(words.number("kid").unwrap_or(1) as u16),
            family: FamilyId(id_from_name(family)),
            generation: Generation(generation),
            digest,
        })
    }

    /// Applies the commands as one entry, checks the invariants, and returns the formatted replies.
    fn apply_entry(&mut self, commands: Vec<(Command, StoryCommand)>) -> String {
        let (commands, words): (Vec<_>, Vec<_>) = commands.into_iter().unzip();
        let commands: Vec<_> = commands.into_iter().map(Arc::new).collect();

        // A real node first tries to answer a rotation from its state, without a log entry. Do the
        // same here, to compare that result with the reply from applying the entry.
        let read_path_result = match &commands[..] {
            [only] => self.try_read_path(only),
            _ => None,
        };

        self.index += 1;
        let index = LogIndex(self.index);
        let lease_advance = std::mem::take(&mut self.pending_lease_time);
        let entry = Entry {
            hosts_ahead_ms: self.hosts_ahead_ms,
            refuses_rotations: self.is_disk_full,
            ..Entry::new(self.now, lease_advance, commands)
        };
        let rows_before =
            matches!(read_path_result, Some(RotationDryRun::Settled(_))).then(|| self.store.rows());
        let mut collector = ReplyCollector::default();
        self.store.apply(index, &entry, &mut collector);

        // A follower that applies the encoded entry must reach the same state.
        let decoded = codec::decode_entry(&codec::encode_entry(&entry)).unwrap();
        assert_eq!(decoded, entry, "the entry round-trips through its encoding");
        self.follower.apply(index, &decoded, &mut FollowerReplies);
        let meta = self.store.meta();
        let rows = self.store.rows();
        assert_eq!(self.follower.meta(), meta);
        assert_eq!(self.follower.rows(), rows);
        let digests = rows.iter().map(|(key, value)| row_digest(key, value));
        assert_eq!(meta.rows, digests.fold(0_u128, u128::wrapping_add), "digest mismatch");

        // If the rotation could be answered without a log entry, then applying it through the log
        // must give the same reply, change no rows and emit no events.
        if let Some(RotationDryRun::Settled(reply)) = &read_path_result {
            assert_eq!(reply.outcome, collector.replies[0].outcome, "the read path disagrees");
            assert_eq!(rows_before.as_ref(), Some(&rows), "a read-path reply changes no rows");
            assert!(collector.events.is_empty(), "a read-path reply emits no events");
        }

        let mut out = String::new();
        for ((reply, words), command) in collector.replies.iter().zip(&words).zip(&entry.commands) {
            self.coverage.reply(command, Position::new(0, index, 0), reply);
            self.record_token(reply, words, command);
            words::reply(&mut out, reply);
            out += &ends::check_reply_waits(&rows, command, reply, &collector.events);
        }

        if matches!(read_path_result, Some(RotationDryRun::Settled(_))) {
            out.insert_str(0, "without an entry: ");
        }
        collector.events.iter().for_each(|event| words::event(&mut out, event));
        out.extend(collector.key_notices.iter().filter(|_| self.is_subscribed).map(redis::notice));
        for notice in &collector.notices {
            if let LeaseNotice::Settled { reply, .. } = notice {
                self.coverage.record_waiter_reply(reply);
            }
            locks::write_notice(&mut out, notice);
        }
        out
    }

    /// Evaluates a rotation without a log entry. Returns `None` for other commands, and for a
    /// rotation without a request id.
    fn try_read_path(&self, command: &Command) -> Option<RotationDryRun> {
        let (Operation::Rotate(operation), Some(name)) = (&command.operation, &command.request)
        else {
            return None;
        };

        let meta = self.store.meta();
        let tenant = &self.tenant;
        let decoded_tenant = DecodedTenants::default().get(&self.store, tenant).unwrap();
        Some(
            read::try_rotation(
                &self.store,
                meta,
                self.now,
                decoded_tenant.as_ref(),
                name,
                operation,
            )
            .unwrap(),
        )
    }

    /// Records the token that a reply issued. Panics if its generation already has a different
    /// token.
    fn record_token(&mut self, reply: &Reply, words: &StoryCommand, command: &Command) {
        let (generation, successor) = match &reply.outcome {
            Ok(Success::Rotated(rotated)) => {
                let Operation::Rotate(operation) = &command.operation else {
                    panic!("got `Rotated` for a command that is not a rotation");
                };
                (rotated.generation, operation.successor)
            }
            Ok(Success::Replayed(replayed)) => (replayed.rotated.generation, replayed.successor),
            Ok(Success::Transacted(transacted)) => {
                return self.record_transaction_tokens(transacted, words, command);
            }
            Ok(Success::ClockSetBack(_)) => {
                self.now = reply.at;
                return;
            }
            _ => return,
        };

        let family = words.noun().split_once('.').unwrap().0.to_owned();
        let known_digest = self.tokens.entry((family, generation.0)).or_insert(successor);
        assert_eq!(*known_digest, successor, "a token got two different successors");
    }
}

fn parse_binding(words: &StoryCommand) -> Binding {
    Binding { jkt: words.get("jkt").map(Arc::from), x5t_s256: words.get("x5t").map(Arc::from) }
}
