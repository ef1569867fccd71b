"""API operations, with one module per service.

Operations build requests and parse responses. A `RequestSender` delivers the requests: a tenant
sends them immediately, and a transaction batches them.
"""
