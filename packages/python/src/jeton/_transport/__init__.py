"""How operations get to the cluster, and answers back.

```text
 router         which node to talk to
 ├ hints        the members, and whether to call them
 ├ scout        which endpoints are near
 ├ retry        what may be repeated, when, and what to say in the end
 └ link         a connection to one node
   ├ pipeline   many operations on one stream of it
   └ http2      its protocol: bytes in, bytes out, no I/O
```

`asynchronous` and `blocking` are the two ways to do the I/O, behind one `runtime`.
"""
