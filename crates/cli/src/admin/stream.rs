//! `jeton stream`: manages the receivers of a tenant's events, and shows their delivery progress.

use clap::{Args, Subcommand, ValueEnum};
use jeton_client::StreamStatus;
use jeton_client::admin::{Delivery, Stream};

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::TenantScoped;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, OutputFormat, duration, or_dash, time};

const NOTES: &str = "\
Receivers of OpenID Shared Signals create their streams themselves. The nodes call only hosts in
their setting receiver_hosts.";

/// Works with streams.
#[derive(Debug, Subcommand)]
#[command(after_help = NOTES)]
pub enum StreamCommand {
    /// List the streams, and each receiver's progress.
    List,
    /// Create or change a stream.
    Set {
        /// The stream's name; for logouts, the OAuth client's name.
        #[arg(value_name = "STREAM")]
        id: String,
        /// How the receiver gets its events.
        #[command(flatten)]
        delivery: DeliveryArgs,
        /// The `aud` of the stream's tokens. Default: unchanged, or the stream's name for a new
        /// stream.
        #[arg(long, value_name = "AUDIENCE", default_value = "")]
        audience: String,
        /// The types of events to deliver, for example session-revoked, or `all`. May be repeated.
        /// Default: unchanged, or all for a new stream.
        #[arg(long, value_name = "EVENT", value_delimiter = ',')]
        events: Vec<String>,
        /// Whether the stream delivers events. Default: unchanged, or enabled for a new stream.
        #[arg(long, value_enum)]
        status: Option<DeliveryStatus>,
        /// The identity that may poll and change the stream. Default: unchanged.
        #[arg(long, value_name = "IDENTITY", default_value = "")]
        owner: String,
        /// The client knows users by pairwise subjects, so logouts name only the session.
        /// Default: unchanged.
        #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
        pairwise: Option<bool>,
        /// Events name users and tokens only as `opaque`, for receivers that can't read `iss_sub`.
        /// Default: unchanged.
        #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
        opaque_subjects: Option<bool>,
        /// The environment variable with the value of the Authorization header for the receiver.
        #[arg(long, value_name = "VARIABLE", requires = "push")]
        authorization_from: Option<String>,
    },
    /// Resend the events that the receiver has refused, without waiting up to an hour for the next
    /// automatic retry.
    Retry {
        /// The stream's name.
        #[arg(value_name = "STREAM")]
        id: String,
    },
    /// Remove a stream.
    #[command(alias = "remove")]
    Delete {
        /// The stream's name.
        #[arg(value_name = "STREAM")]
        id: String,
    },
    /// Send an event other than a revocation to all receivers.
    Send {
        /// credential-change, token-claims-change, assurance-level-change, device-compliance-change
        /// or risk-level-change (OpenID CAEP).
        #[arg(value_name = "EVENT")]
        event: String,
        /// The subject of the event.
        #[arg(long, value_name = "ID")]
        subject: String,
        /// The fields of the event, as CAEP defines them: a JSON object.
        #[arg(long, value_name = "JSON", default_value = "{}")]
        details: String,
    },
}

/// How a receiver gets its events. Required for a new stream.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct DeliveryArgs {
    /// The receiver polls (RFC 8936).
    #[arg(long)]
    poll: bool,
    /// The cluster calls this URL (RFC 8935).
    #[arg(long, value_name = "URL")]
    push: Option<String>,
    /// The cluster calls this URL when a session ends (OpenID Connect Back-Channel Logout).
    #[arg(long, value_name = "URL")]
    logout: Option<String>,
}

impl DeliveryArgs {
    fn into_delivery(self) -> Option<Delivery> {
        if self.poll {
            Some(Delivery::Poll)
        } else if let Some(url) = self.push {
            Some(Delivery::Push(url))
        } else {
            self.logout.map(Delivery::Logout)
        }
    }
}

/// Whether a stream delivers events.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum DeliveryStatus {
    /// Deliver events as they happen.
    Enabled,
    /// Hold events back. The stream can resume where it stopped for up to a day.
    Paused,
    /// Deliver no events.
    Disabled,
}

/// Runs a `jeton stream` subcommand and prints its result.
pub async fn run(args: TenantScoped<StreamCommand>, format: OutputFormat) -> anyhow::Result<Exit> {
    let client = connect::client(&args.connection).await?;
    let admin = client.admin();
    let tenant = args.tenant.tenant;
    let timeout = args.connection.timeout;

    match args.command {
        StreamCommand::List => {
            let streams = admin.streams(&tenant, timeout).await?;
            let headings = ["STREAM", "DELIVERY", "STATUS", "ACKNOWLEDGED", "OWNER", "PROBLEM"];
            let streams = streams.into_iter().map(output);
            format.print(&CliOutput::listing("streams", headings, streams))?;
        }
        StreamCommand::Set {
            id,
            delivery,
            audience,
            events,
            status,
            owner,
            pairwise,
            opaque_subjects,
            authorization_from,
        } => {
            let delivery = delivery.into_delivery();

            let streams = admin.streams(&tenant, timeout).await?;
            let existing_stream = streams.into_iter().find(|stream| stream.id == id);
            let mut stream = match (existing_stream, delivery) {
                (Some(mut existing), delivery) => {
                    existing.delivery = delivery.unwrap_or(existing.delivery);
                    existing
                }
                (None, Some(delivery)) => Stream::new(&tenant, &id, delivery),
                (None, None) => {
                    let message = format!(
                        "there is no stream {id} yet: choose how it receives events, with --poll, \
                         --push or --logout"
                    );
                    return Err(UsageError::error(message));
                }
            };

            // An omitted flag is empty or `None` here. The cluster then keeps the stream's current
            // value, or uses the default for a new stream.
            stream.audience = audience;
            stream.events = events;
            stream.owner = owner;
            stream.pairwise = pairwise;
            stream.opaque_subjects = opaque_subjects;
            stream.status = match status {
                Some(DeliveryStatus::Enabled) => StreamStatus::Enabled,
                Some(DeliveryStatus::Paused) => StreamStatus::Paused,
                Some(DeliveryStatus::Disabled) => StreamStatus::Disabled,
                None => stream.status,
            };

            let authorization = match authorization_from {
                Some(name) => read_env_var(&name)?,
                None => String::new(),
            };
            format.print(&output(admin.set_stream(&stream, &authorization, timeout).await?))?;
        }
        StreamCommand::Retry { id } => {
            let streams = admin.streams(&tenant, timeout).await?;
            if streams.iter().all(|stream| stream.id != id) {
                return Err(UsageError::error(format!("there is no stream {id}")));
            }
            format.print(&output(admin.retry_stream(&tenant, &id, timeout).await?))?;
        }
        StreamCommand::Delete { id } => {
            admin.remove_stream(&tenant, &id, timeout).await?;
            format
                .print(&CliOutput::result("REMOVED").field("stream", id).field("tenant", tenant))?;
        }
        StreamCommand::Send { event, subject, details } => {
            let tenant = client.tenant(&tenant)?;
            let position = tenant.send_signal(&*subject, &event, &details, timeout).await?;
            format.print(&CliOutput::result("SENT").field("position", position.to_string()))?;
        }
    }
    Ok(Exit::Ok)
}

fn read_env_var(name: &str) -> anyhow::Result<String> {
    std::env::var(name).map_err(|_| {
        UsageError::error(format!("the environment variable {name} is not set, or not text"))
    })
}

fn output(stream: Stream) -> CliOutput {
    let (delivery, url) = match stream.delivery {
        Delivery::Push(url) => ("push", Some(url)),
        Delivery::Logout(url) => ("logout", Some(url)),
        _ => ("poll", None),
    };
    let url_suffix = url.as_ref().map(|url| format!(" {url}")).unwrap_or_default();

    // The time of the oldest event that the receiver has not acknowledged.
    let behind_since = stream.behind_since.map(|at| at.0);
    let acknowledgement_text = match behind_since {
        None => "all".to_owned(),
        Some(since) => {
            let elapsed_ms = time::now().0.saturating_sub(since);
            format!("nothing of the last {}", duration::format_rounded(elapsed_ms))
        }
    };

    let owner = if stream.owner.is_empty() { None } else { Some(&stream.owner) };
    let problem = stream.problem.as_ref().map(|problem| {
        let refusal_note = if problem.all_wait {
            "gets no events".to_owned()
        } else if problem.refused == 1 {
            "refuses an event".to_owned()
        } else {
            format!("refuses {} events", problem.refused)
        };
        let elapsed_text = duration::format_rounded(time::now().0.saturating_sub(problem.at.0));
        format!("{refusal_note}; {} {elapsed_text} ago: {}", problem.event, problem.reason)
    });
    let problem_json = stream.problem.map(|problem| {
        CliOutput::default()
            .json("refused", problem.refused)
            .json("all_wait", problem.all_wait)
            .json("jti", problem.jti)
            .json("event", problem.event)
            .json("reason", problem.reason)
            .json("at_unix_ms", problem.at.0)
    });

    CliOutput::default()
        .field("stream", stream.id)
        .json("tenant", stream.tenant)
        .json("delivery", delivery)
        .row("delivery", format!("{delivery}{url_suffix}"))
        .json_if("url", url)
        .json("audience", stream.audience)
        .field("status", stream.status.name())
        .json("events", stream.events)
        .row("acknowledged", acknowledgement_text)
        .row("owner", or_dash(owner))
        .json("owner", stream.owner)
        .json_if("pairwise", stream.pairwise)
        .json_if("opaque_subjects", stream.opaque_subjects)
        // The log position up to which the receiver has acknowledged events.
        .json("heard_position", stream.heard.to_string())
        .json("heard_at_unix_ms", stream.heard_at.0)
        .json_if("behind_since_unix_ms", behind_since)
        .row("problem", or_dash(problem))
        .json_if("problem", problem_json)
}
