"""Tests the server from an operator's point of view."""

import json
import subprocess

import requests
from registered import Worker

import serve


def test_the_commands_that_are_printed_work(system):
    commands = serve.COMMANDS.format(issuer=system.issuer)
    done = subprocess.run(["bash", "-e"], input=commands, capture_output=True, text=True)
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    assert lines[0]["active"] and lines[1]["user_code"]
    assert lines[2] == {"error": "authorization_pending"}


def test_metrics_are_exported_but_hidden_from_clients(system, endpoints):
    Worker(endpoints).log_in()
    counted = []
    for instance in system.instances:
        if instance.process.poll() is None:
            counted += requests.get(f"http://{instance.address}/metrics").text.splitlines()
    issued = [it for it in counted if it.startswith("oauth_tokens_issued_total{")]
    assert any('grant_type="client_credentials"' in it for it in issued)
    assert requests.get(f"{system.issuer}/metrics").status_code == 404


def test_logs_are_json_without_secrets(system, log_in, alice):
    token = log_in(alice).token
    logs = "".join(it.read_text() for it in system.folder.glob("instance-*.log"))
    lines = [json.loads(line) for line in logs.splitlines()]
    issued = [it for it in lines if it["message"] == "token issued"]
    assert any(it["client"] == "notes" and it["user"] == "alice" for it in issued)
    cookie = alice.browser.cookies["browser"]
    for secret in (token["access_token"], token["refresh_token"], cookie, "wonderland"):
        assert secret not in logs
    assert "jrt_" not in logs
