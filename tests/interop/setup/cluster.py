"""Forms a cluster on the hosts, and reads its state."""

import re
from typing import Any

from hosts import Host, wait_for

INIT = "init --recovery-file secret"
LOG_IN = "token create --subject alice --client web"


def form_cluster(flags: str = "", **env: str) -> list[Host]:
    """Returns three hosts with a voter each. The first one has the operator's profile."""
    hosts = [Host(number) for number in (1, 2, 3)]
    hosts[0].jeton(f"{INIT} {flags}", **env)
    join_others(hosts)
    return hosts


def join_others(hosts: list[Host]) -> None:
    for host in hosts[1:]:
        host.jeton("join -", hosts[0].jeton("invite"))
    assert_one_cluster(hosts)


def assert_one_cluster(hosts: list[Host]) -> None:
    """Waits until each host serves, and reports the same cluster with just these voters."""

    def agree() -> bool:
        reports = [status(hosts[0], host) for host in hosts]
        for report in reports:
            members = report["members"]
            endpoints = sorted(member["client_address"] for member in members)
            assert report["ready"] and endpoints == [host.endpoint for host in hosts], report
            assert all(member["role"] != "learner" for member in members), report
        return len({report["cluster"] for report in reports}) == 1

    wait_for(agree)


def assert_healthy(hosts: list[Host]) -> None:
    """Waits until the check on each host, without any flag, reports just these members."""
    for host in hosts:
        wait_for(
            lambda host=host: host.jeton("cluster check").startswith(f"OK: {len(hosts)} member")
        )
    assert len({host.json("cluster status")["cluster"] for host in hosts}) == 1


def log_in(host: Host, url: str, subject: str) -> str:
    """Returns a new refresh token."""
    login = host.json(f"token create --subject {subject} --client web", JETON_URL=url)
    return str(login["token"])


def only_at(url: str, host: Host) -> str:
    """Returns a connection string that leads only to `host`."""
    return re.sub(r"@[^?]*", f"@{host.endpoint}", url)


def status(operator: Host, node: Host | None = None) -> Any:
    return operator.json(
        f"cluster status --profile operator --endpoint {(node or operator).endpoint}"
    )


def member(operator: Host, host: Host) -> Any:
    members = status(operator)["members"]
    return next(member for member in members if member["client_address"] == host.endpoint)


def make_leader(operator: Host, host: Host) -> None:
    node = status(operator, host)["node_id"]
    wait_for(lambda: operator.jeton(f"cluster transfer-leader {node}"))


def leader(hosts: list[Host]) -> Host:
    def find() -> Host | None:
        roles = {member["client_address"]: member["role"] for member in status(hosts[0])["members"]}
        return next((host for host in hosts if roles.get(host.endpoint) == "leader"), None)

    return wait_for(find)
