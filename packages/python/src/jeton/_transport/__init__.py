"""The transport layer between the operations and the cluster.

* `router` routes calls, using `hints` (known members), `selector` (latencies) and `retry`.
* `link` is a connection to one node.
* `pipeline` multiplexes operations on one stream.
* `http2` and `hpack` implement the protocol, without I/O.
* `asynchronous` and `blocking` implement the I/O behind the `runtime` interface.
"""
