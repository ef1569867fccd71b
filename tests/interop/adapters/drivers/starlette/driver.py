"""The sessions of Starlette, under FastAPI."""

import asyncio

import page
from fastapi import Request
from harness import AsgiTransport, Site, hold, serve


@page.app.get("/me")
async def me(request: Request):
    return {"user": request.session.get("user_id")}


page.check_password = lambda request: asyncio.to_thread(hold, request.headers["x-user"])
serve(Site(AsgiTransport(page.app)))
