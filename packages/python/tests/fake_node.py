"""A fake node whose responses the tests control.

It uses grpcio and Google's protobuf, so it shares no encoding code with the client.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

PROTO = Path(__file__).resolve().parents[3] / "proto"


@cache
def messages() -> dict[str, Any]:
    """Compiles the .proto files, and returns Google's message classes by full name."""
    from grpc_tools import protoc

    files = sorted(str(path.relative_to(PROTO)) for path in PROTO.rglob("*.proto"))
    with tempfile.TemporaryDirectory() as folder:
        target = f"{folder}/all"
        well_known = Path(protoc.__file__).parent / "_proto"
        flags = [f"-I{PROTO}", f"-I{well_known}", "--include_imports"]
        assert protoc.main(["", *flags, f"--descriptor_set_out={target}", *files]) == 0
        files_set = descriptor_pb2.FileDescriptorSet.FromString(Path(target).read_bytes())

    pool = descriptor_pool.DescriptorPool()
    for file in files_set.file:
        pool.Add(file)
    return message_factory.GetMessageClassesForFiles([file.name for file in files_set.file], pool)


def v1(name: str) -> Any:
    return messages()[f"jeton.v1.{name}"]


def failure(code: grpc.StatusCode, reason: str, **more: Any) -> Callable[[Any], Any]:
    """Returns a handler that fails every operation."""

    def answer(_: Any) -> Any:
        failed = v1("Failure")(code=code.value[0], message=reason.lower(), reason=reason, **more)
        return {"failure": failed}

    return answer


def family(operation: Any) -> Any:
    """Responds to a GetFamily operation with a family of the user "alice"."""
    found = v1("Family")(family_id=operation.get_family.family_id, subject="alice", client="web")
    return {"get_family": v1("GetFamilyResponse")(family=found)}


class FakeNode:
    """A fake node that listens on loopback.

    The node calls `answer` for each operation, and sends the result. If `answer` returns None, the
    node sends no response.
    """

    def __init__(self, answer: Callable[[Any], Any] = family) -> None:
        self.answer = answer
        self.operations: list[Any] = []
        """All received operations, in order."""
        self.messages = 0
        """The number of pipeline messages received."""
        self.streams = 0
        self.metadata: dict[str, str] = {}
        self.members: list[str] = []
        self.leader = ""
        """The address of the leader that this node reports in its status responses."""
        self.is_ready = True
        self.distance = 0.0
        """The delay of status responses, in seconds."""
        self.statuses = 0
        self.news: list[bytes] = []
        """Messages that the node sends on each watch stream right after the stream starts."""
        self.echo: dict[str, Any] = {}
        """Additional fields to set in every response to a watcher's heartbeat."""
        self.now_ms = 1
        self.refuses: tuple[grpc.StatusCode, str] | None = None
        """If set, the status with which every stream is rejected."""
        self.watches = 0
        """The number of watches started."""
        self.ends_watches: Callable[[grpc.ServicerContext], None] | None = None
        """If set, a hook that aborts each new watch."""
        self._server = grpc.server(
            ThreadPoolExecutor(16), options=[("grpc.max_receive_message_length", 4 << 20)]
        )
        self._server.add_generic_rpc_handlers([_Handlers(self)])
        self.endpoint = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def __enter__(self) -> FakeNode:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.stop(None).wait()

    def pipeline(self, requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
        self.streams += 1
        self.metadata = {str(key): str(value) for key, value in context.invocation_metadata()}
        if self.refuses is not None:
            context.abort(*self.refuses)

        context.send_initial_metadata([])
        for data in requests:
            message = v1("PipelineRequest").FromString(data)
            self.messages += 1
            results = []
            for operation in message.operations:
                self.operations.append(operation)
                result = self.answer(operation)
                if result is not None:
                    results.append(v1("OperationResult")(tag=operation.tag, **result))
            if results:
                yield v1("PipelineResponse")(results=results).SerializeToString()

    def watch(self, requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
        self.watches += 1
        if self.ends_watches is not None:
            self.ends_watches(context)
        for data in requests:
            request = v1("WatchRequest").FromString(data)
            if request.WhichOneof("request") == "start":
                yield v1("WatchResponse")(started=self._place()).SerializeToString()
                yield from self.news
            else:
                echo = v1("WatchEcho")(nonce=request.probe.nonce, at=self._place(), **self.echo)
                yield v1("WatchResponse")(echo=echo).SerializeToString()

    def snapshot(self, _: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        yield v1("SnapshotRevocationsResponse")(complete_at=self._place()).SerializeToString()

    def _place(self) -> Any:
        return v1("FeedPosition")(cluster_id=bytes(16), position=1, at_unix_ms=self.now_ms)

    def status(self, _: bytes, context: grpc.ServicerContext) -> bytes:
        self.statuses += 1
        time.sleep(self.distance)
        member = messages()["jeton.admin.v1.Member"]
        members = [
            member(node_id=place, client_address=address)
            for place, address in enumerate(self.members, 1)
        ]
        leader = self.members.index(self.leader) + 1 if self.leader else 0
        response = messages()["jeton.admin.v1.GetStatusResponse"](
            members=members, leader_id=leader, ready=self.is_ready
        )
        return bytes(response.SerializeToString())


class _Handlers(grpc.GenericRpcHandler):
    def __init__(self, node: FakeNode) -> None:
        self._node = node

    def service(self, call: grpc.HandlerCallDetails) -> Any:
        if call.method.endswith("/Pipeline"):
            return grpc.stream_stream_rpc_method_handler(self._node.pipeline)
        if call.method.endswith("/Watch"):
            return grpc.stream_stream_rpc_method_handler(self._node.watch)
        if call.method.endswith("/SnapshotRevocations"):
            return grpc.unary_stream_rpc_method_handler(self._node.snapshot)
        if call.method.endswith("/GetStatus"):
            return grpc.unary_unary_rpc_method_handler(self._node.status)
        return None
