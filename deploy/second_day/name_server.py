"""Serves the A and SRV records of headless services, from Kubernetes' endpoint slices."""

import functools
import socket
import time
from collections.abc import Iterator

from dnslib import QTYPE, RCODE, RR, SRV, A, DNSRecord

from .control_plane import endpoint_slices, ready_endpoints
from .network import HOST

DOMAIN = "default.svc.cluster.local"
ID_BYTES = 2


def records(service: str) -> Iterator[RR]:
    slices = endpoint_slices(service)
    ports = {port["name"]: port["port"] for it in slices for port in it["ports"] or []}
    for endpoint in ready_endpoints(service):
        host = f"{endpoint['hostname']}.{service}.{DOMAIN}"
        yield RR(host, QTYPE.A, rdata=A(endpoint["addresses"][0]))
        for name, port in ports.items():
            yield RR(f"_{name}._tcp.{service}.{DOMAIN}", QTYPE.SRV, rdata=SRV(0, 1, port, host))


@functools.lru_cache
def respond(query: bytes, _second: int) -> bytes:
    """Resolves a query. Messages omit the ID, so that a response can be cached for a second."""
    request = DNSRecord.parse(bytes(ID_BYTES) + query)
    service = str(request.q.qname).removesuffix(f".{DOMAIN}.").rpartition(".")[2]
    named = [it for it in records(service) if it.rname == request.q.qname]
    reply = request.reply()
    reply.header.rcode = RCODE.NOERROR if named else RCODE.NXDOMAIN
    reply.add_answer(*(it for it in named if it.rtype == request.q.qtype))
    return reply.pack()[ID_BYTES:]


def serve() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((HOST, 53))
        while True:
            query, caller = server.recvfrom(4096)
            response = respond(query[ID_BYTES:], int(time.monotonic()))
            server.sendto(query[:ID_BYTES] + response, caller)
