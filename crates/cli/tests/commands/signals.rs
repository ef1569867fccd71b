//! Tests Unix signals: a server reloads its configuration, and no child outlives its parent.

#![allow(clippy::disallowed_methods)] // this test writes a file itself, and looks at processes

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use jeton_nodes::node::NodePlace;
use jeton_pki::{Authority, CertificatePurpose};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr};
use tokio::time::{Instant, sleep, timeout};

use super::locks::lock_run;
use super::stopping::count_nodes_in;
use super::user_input::command;
use super::{TEST_TIMEOUT, cluster, exit_code, jeton, stderr_text};

/// The validity period of test certificates.
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(86_400);

pub fn send_signal(child: &Child, send_signal: Signal) {
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("still running");
    kill_process(pid, send_signal).expect("the process can be signalled");
}

/// Waits for a line that contains `expected`, and returns the line.
pub async fn wait_for_line(lines: &mut Lines<BufReader<ChildStderr>>, expected: &str) -> String {
    let search = async {
        let mut output = String::new();
        while let Some(line) = lines.next_line().await.expect("text") {
            if line.contains(expected) {
                return line;
            }
            output += &format!("{line}\n");
        }
        panic!("the process exited without printing {expected:?}:\n{output}")
    };
    timeout(TEST_TIMEOUT, search).await.unwrap_or_else(|_| panic!("timed out on {expected:?}"))
}

pub async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "{description}");
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn sighup_reloads_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name).display().to_string();
    let (authority, _) = Authority::new("jeton", CERTIFICATE_VALIDITY).unwrap();
    let write_certificate = |name: &str| {
        let issued_certificate = authority
            .issue(CertificatePurpose::Node, &[name.to_owned()], CERTIFICATE_VALIDITY)
            .unwrap();
        std::fs::write(file("key.pem"), issued_certificate.key).unwrap();
        std::fs::write(file("cert.pem"), issued_certificate.certificate).unwrap();
    };
    write_certificate("old.test");

    let data_dir = file("data");
    let certificate = file("cert.pem");
    let key = file("key.pem");
    let tls_flags = ["--client-tls-certificate", &certificate, "--client-tls-key", &key];
    let args = NodePlace::new(data_dir).unwrap().args(&["--client-tls", "require"]);
    let mut server =
        command(&[], &[]).args(args).args(tls_flags).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(server.stderr.take().unwrap()).lines();
    wait_for_line(&mut lines, "started").await;

    write_certificate("new.test");
    send_signal(&server, Signal::HUP);
    // A server also rereads its certificate files every 30 s. This timeout is shorter than that, so
    // the test passes only if SIGHUP causes the reload.
    let wait_for_reload = timeout(
        Duration::from_secs(20),
        wait_for_line(&mut lines, "the new certificate is in use"),
    );
    assert!(wait_for_reload.await.expect("the signal causes a reload").contains("new.test"));

    send_signal(&server, Signal::TERM);
    wait_for_line(&mut lines, "stopped").await;
    assert!(server.wait().await.unwrap().success());
}

#[tokio::test]
async fn sighup_reloads_the_log_filter_and_limits() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("jeton.toml");
    let configure = |text: &str| std::fs::write(&file, text).unwrap();
    configure("log_filter = \"warn\"");

    let place = NodePlace::new(dir.path().join("data")).unwrap();
    let client = &place.endpoint();
    let args = place.args(&["--config", file.to_str().unwrap()]);
    let mut server = command(&[], &[]).args(args).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(server.stderr.take().unwrap()).lines();

    // Retry until the server is ready.
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let create_output = jeton("tenant create default --timeout 60s", client).await;
        if exit_code(&create_output) == 0 {
            break;
        }
        assert!(Instant::now() < deadline, "{}", stderr_text(&create_output));
    }

    // `warning` is not a log level, so the server rejects this configuration.
    configure("log_filter = \"warning\"");
    send_signal(&server, Signal::HUP);
    assert!(
        wait_for_line(&mut lines, "is invalid").await.contains("\"warning\""),
        "the error names the invalid filter"
    );

    // A new log filter takes effect at once, whereas `drain_ms` needs a restart.
    configure("log_filter = \"info\"\ndrain_ms = 7");
    send_signal(&server, Signal::HUP);
    wait_for_line(&mut lines, "was reloaded").await;
    wait_for_line(&mut lines, "drain_ms has changed: it takes effect at the next start").await;
    jeton("revoke --subject alice", client).await;
    wait_for_line(&mut lines, "cutoff").await;

    // Set a rate limit, and send requests until one of them fails.
    configure("limits = [{ tenant = \"default\", per_second = 1 }]");
    send_signal(&server, Signal::HUP);
    wait_for_line(&mut lines, "was reloaded").await;
    while exit_code(&jeton("token count --subject alice --timeout 300ms", client).await) == 0 {
        assert!(Instant::now() < deadline, "the limit is not in force");
    }

    send_signal(&server, Signal::TERM);
    wait_for_line(&mut lines, "stopped").await;
    assert!(server.wait().await.unwrap().success());
}

/// Reads the process id that a script has written to `file`.
fn read_pid(file: &Path) -> Option<i32> {
    std::fs::read_to_string(file).ok()?.trim().parse().ok()
}

pub fn is_running(pid: i32) -> bool {
    // A zombie process has an empty command line.
    std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty())
}

#[tokio::test]
async fn signal_sent_to_jeton_lock_run_stops_the_command_that_it_started() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    jeton("tenant create default", &endpoints).await;
    let dir = tempfile::tempdir().unwrap();

    for name in ["HUP", "QUIT", "TERM", "KILL"] {
        let kind = match name {
            "HUP" => Signal::HUP,
            "QUIT" => Signal::QUIT,
            "TERM" => Signal::TERM,
            _ => Signal::KILL,
        };

        let shell_pid_file = dir.path().join(name);
        let worker_pid_file = dir.path().join(format!("{name}-work"));
        // The shell waits for a worker process, which must not outlive the lock holder.
        let text = format!(
            "sh -c 'echo $$ >{}; exec sleep 600' & echo $$ >{}; wait; echo over",
            worker_pid_file.display(),
            shell_pid_file.display()
        );
        let args = [name, "--ttl", "2s", "--", "bash", "-c", &text];
        let mut holder =
            lock_run(&endpoints, &[]).args(args).stdout(Stdio::null()).spawn().unwrap();
        wait_until("the command runs", || {
            read_pid(&shell_pid_file).is_some() && read_pid(&worker_pid_file).is_some()
        })
        .await;

        send_signal(&holder, kind);
        holder.wait().await.unwrap();

        // The shell and its worker process must both have exited by the time that another caller
        // gets the lock.
        let next_holder_command = format!("lock run {name} --wait 30s -- true");
        let next_holder_output = jeton(&next_holder_command, &endpoints).await;
        assert_eq!(exit_code(&next_holder_output), 0, "{}", stderr_text(&next_holder_output));
        for file in [&shell_pid_file, &worker_pid_file] {
            assert!(!is_running(read_pid(file).unwrap()), "SIG{name}: {} runs", file.display());
        }
    }

    let missing_command_output = jeton("lock run other -- /nonexistent/command", &endpoints).await;
    assert_eq!(exit_code(&missing_command_output), 3);
    assert!(
        stderr_text(&missing_command_output).contains("can't run /nonexistent/command"),
        "{}",
        stderr_text(&missing_command_output)
    );
}

#[tokio::test]
async fn killed_benchmarks_nodes_and_files_are_cleaned_up() {
    let dir = tempfile::tempdir().unwrap();
    let variables = [("TMPDIR", dir.path().to_str().unwrap())];
    let args = ["bench", "create", "--families", "100000000"];
    let mut bench = command(&args, &variables).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(bench.stderr.take().unwrap()).lines();
    wait_for_line(&mut lines, "creating families").await;
    assert!(count_nodes_in(dir.path()) >= 3);

    send_signal(&bench, Signal::KILL);
    bench.wait().await.unwrap();
    wait_until("the nodes exit by themselves", || count_nodes_in(dir.path()) == 0).await;
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "the nodes' files remain");

    // `jeton dev` removes the temporary directory that the killed benchmark left behind, and
    // creates a directory of its own.
    let listen_address = jeton_nodes::ports::free_address().unwrap().to_string();
    let mut dev = command(&["dev", "--listen", &listen_address], &variables)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(dev.stderr.take().unwrap()).lines();
    wait_for_line(&mut lines, "One node serves").await;
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "the old directory is removed");

    // `jeton dev` keeps serving after SIGHUP. On SIGQUIT, it exits and removes its directory.
    send_signal(&dev, Signal::HUP);
    let get_output = jeton("tenant get default", &listen_address).await;
    assert_eq!(exit_code(&get_output), 0, "{}", stderr_text(&get_output));

    send_signal(&dev, Signal::QUIT);
    dev.wait().await.unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
