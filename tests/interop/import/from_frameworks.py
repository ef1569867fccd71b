"""Fills the tables of six frameworks in PostgreSQL, and imports them whole and by the queries in
the manual. Afterwards exactly the active tokens must work.

django-oauth-toolkit, Simple JWT and Authlib create their own tables, and the first also judges
which tokens are active. The tables of Doorkeeper, Spring and Passport are written here, with the
names of their columns.
"""

import getpass
import json
import os
import re
import secrets
import signal
import subprocess
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import django
import psycopg
import sqlalchemy
from authlib.integrations.sqla_oauth2 import OAuth2TokenMixin
from django.conf import settings
from django.core.management import call_command
from sqlalchemy.orm import DeclarativeBase, Session

from lib.ports import free_ports
from lib.sandbox import Sandbox

PORT = free_ports(1)[0]
URL = f"postgresql://postgres@127.0.0.1:{PORT}/postgres"
NOW, DAY = datetime.now(UTC), timedelta(days=1)
STATES = ("active", "revoked", "spent", "expired")


def issued(state):
    """Tokens last 30 days."""
    return NOW - (40 if state == "expired" else 2) * DAY


def naive(time):
    return time.replace(tzinfo=None)


def fill_django(_):
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres"}
    settings.configure(
        DATABASES={"default": database | {"HOST": "127.0.0.1", "PORT": PORT}},
        INSTALLED_APPS=[
            "django.contrib.auth",
            "django.contrib.contenttypes",
            "oauth2_provider",
            "rest_framework_simplejwt.token_blacklist",
        ],
        SECRET_KEY=secrets.token_hex(32),
        OAUTH2_PROVIDER={"REFRESH_TOKEN_EXPIRE_SECONDS": 30 * 86400},
        USE_TZ=True,
    )
    django.setup()
    call_command("migrate", verbosity=0)
    from django.contrib.auth.models import User
    from oauth2_provider import models, oauth2_validators

    user = User.objects.create(id=700, username="alice")
    client, tokens = models.Application.objects.create(client_id="web"), {}
    for state in (*STATES, "orphaned"):
        owners = {"user": user, "application": client}
        access = models.AccessToken.objects.create(token=state, expires=issued(state), **owners)
        tokens[state] = secrets.token_urlsafe(24)
        row = models.RefreshToken.objects.create(token=tokens[state], access_token=access, **owners)
        models.RefreshToken.objects.filter(id=row.id).update(created=issued(state))
        if state in ("revoked", "spent"):
            row.revoke()
        elif state == "orphaned":
            access.delete()
        validate = oauth2_validators.OAuth2Validator().validate_refresh_token
        assert validate(tokens[state], client, SimpleNamespace()) == (state == "active"), state
    return tokens


def fill_simple_jwt(_):
    from django.contrib.auth.models import User
    from rest_framework_simplejwt.token_blacklist.models import OutstandingToken
    from rest_framework_simplejwt.tokens import RefreshToken

    users = {state: User.objects.create(username=state) for state in (*STATES, "disabled")}
    tokens = {state: RefreshToken.for_user(user) for state, user in users.items()}
    tokens["revoked"].blacklist()
    tokens["spent"].blacklist()
    OutstandingToken.objects.filter(user=users["expired"]).update(expires_at=NOW - DAY)
    User.objects.filter(username="disabled").update(is_active=False)
    return {state: token["jti"] for state, token in tokens.items()}


def fill_authlib(_):
    class Base(DeclarativeBase):
        pass

    class Token(Base, OAuth2TokenMixin):
        __tablename__ = "oauth2_token"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)
        user_id = sqlalchemy.Column(sqlalchemy.Integer)

    engine = sqlalchemy.create_engine(URL.replace("postgresql", "postgresql+psycopg"))
    Base.metadata.create_all(engine)
    tokens = {state: secrets.token_urlsafe(36) for state in STATES}
    with Session(engine) as session, session.begin():
        for state, token in tokens.items():
            at = int(issued(state).timestamp())
            row = Token(user_id=7, client_id="web", token_type="Bearer", expires_in=3600)
            row.access_token, row.refresh_token, row.issued_at = state, token, at
            row.refresh_token_revoked_at = at + 60 if state in ("revoked", "spent") else 0
            session.add(row)
    return tokens


def fill_doorkeeper(database):
    database.execute("""
        create table oauth_applications as select 1 as id, 'web' as uid;
        create table oauth_access_tokens (id serial, resource_owner_id bigint,
            application_id bigint, token text, refresh_token text, expires_in int, scopes text,
            created_at timestamp, revoked_at timestamp, previous_refresh_token text default '')""")
    insert = "insert into oauth_access_tokens values (default, 7, 1, %s, %s, 7200, 'read', %s, %s)"
    tokens = {
        state: secrets.token_urlsafe(32) for state in ("active", "revoked", "spent", "access")
    }
    for state, token in tokens.items():
        pair = (token, None) if state == "access" else (secrets.token_urlsafe(32), token)
        revoked_at = naive(NOW - DAY) if state in ("revoked", "spent") else None
        database.execute(insert, (*pair, naive(NOW - 500 * DAY), revoked_at))
    return tokens


def fill_spring(database):
    kinds = ("authorization_code", "access_token", "oidc_id_token", "refresh_token", "user_code")
    each = "{0}_value text, {0}_issued_at timestamp, {0}_expires_at timestamp, {0}_metadata text"
    database.execute(f"""
        create table oauth2_registered_client as select '1' as id, 'web' as client_id;
        create table oauth2_authorization (id serial, registered_client_id text,
            principal_name text, authorization_grant_type text default 'authorization_code',
            attributes text default '{{}}', state text default 'xyz',
            {", ".join(each.format(kind) for kind in kinds)})""")
    insert = """insert into oauth2_authorization (registered_client_id, principal_name,
        access_token_value, access_token_expires_at, refresh_token_value, refresh_token_issued_at,
        refresh_token_expires_at, refresh_token_metadata) values ('1', '7', 'a', %s, %s, %s, %s, %s)"""
    tokens = {state: secrets.token_urlsafe(96) for state in STATES}
    for state, token in tokens.items():
        at, invalidated = naive(issued(state)), state in ("revoked", "spent")
        metadata = {"@class": "java.util.HashMap", "metadata.token.invalidated": invalidated}
        database.execute(insert, (at, token, at, at + 30 * DAY, json.dumps(metadata)))
    return tokens


def fill_passport(database):
    database.execute("""
        drop table oauth_access_tokens;
        create table oauth_access_tokens (id text, user_id bigint, client_id text,
            created_at timestamp);
        create table oauth_refresh_tokens (id text, access_token_id text, revoked boolean,
            expires_at timestamp)""")
    tokens = {state: secrets.token_hex(40) for state in STATES}
    for state, token in tokens.items():
        at = naive(issued(state))
        database.execute("insert into oauth_access_tokens values (%s, 7, 'web', %s)", (state, at))
        row = (token, state, state in ("revoked", "spent"), at + 30 * DAY)
        database.execute("insert into oauth_refresh_tokens values (%s, %s, %s, %s)", row)
    return tokens


# Each entry has the manual's heading, the table, and the flags for importing the whole table, if
# that is supported.
FRAMEWORKS = [
    ("django-oauth-toolkit", fill_django, "oauth2_provider_refreshtoken", "--lifetime 30d"),
    ("Simple JWT", fill_simple_jwt, "token_blacklist_outstandingtoken", None),
    ("Authlib", fill_authlib, "oauth2_token", "--lifetime 30d"),
    ("Doorkeeper", fill_doorkeeper, "oauth_access_tokens", "--utc"),
    ("Spring Authorization Server", fill_spring, "oauth2_authorization", "--utc"),
    ("Laravel Passport", fill_passport, "oauth_refresh_tokens", None),
]


def jeton(*words, text=None):
    command = [os.environ["JETON"], *words]
    return subprocess.run(command, input=text, capture_output=True, text=True, check=False)


def export_and_import(query, output, flags):
    """Returns the tenant, and the import's run."""
    psql = ["psql", URL, *output.split(), "--command", query]
    text = subprocess.check_output(psql, text=True, env=os.environ | {"PGTZ": "UTC"})
    tenant = f"t{secrets.token_hex(8)}"
    jeton("tenant", "create", tenant).check_returncode()
    return tenant, jeton("token", "import", "-", "--tenant", tenant, *flags.split(), text=text)


def check(name, tokens, table, flags):
    manual = Path("docs/reference/import.md").read_text()
    query = re.search(rf"### {name}\n.*?```sql\n(.*?)```", manual, re.DOTALL)[1]
    exports = [(query, "--csv", "--lifetime 30d" if name == "Authlib" else "--client web")]
    if flags is None:
        _, run = export_and_import(f"select * from {table}", "--csv", "")
        assert run.returncode == 2, run
        assert f"table of {name}" in run.stderr, run
    else:
        exports += [
            (f"select * from {table}", "--csv", flags),
            (f"select * from {table}", "--pset format=aligned", flags),
            (f"select row_to_json(t) from {table} t", "--tuples-only --no-align", flags),
            (f"select json_agg(t) from {table} t", "--tuples-only --no-align", flags),
        ]
    for export in exports:
        tenant, run = export_and_import(*export)
        assert run.returncode == 0, (export, run)
        validate = ["token", "validate", "-", "--tenant", tenant]
        valid = [state for state, it in tokens.items() if not jeton(*validate, text=it).returncode]
        assert valid == ["active"], (export, valid, run)
    print(f"ok: {name}, {len(exports)} exports of {', '.join(tokens)}")


def main():
    folders = [*map(str, Path("/usr/lib/postgresql").glob("*/bin")), os.environ["PATH"]]
    os.environ["PATH"] = ":".join(folders)
    # PostgreSQL refuses to run as root.
    with Sandbox(
        Path(tempfile.gettempdir()), "postgres" if getpass.getuser() == "root" else None
    ) as box:
        box.run("initdb", "--no-sync", "--username", "postgres", "--auth", "trust", "data")
        flags = ["-D", "data", "-h", "127.0.0.1", "-p", PORT, "-k", box.path]
        server = box.start("postgres", *flags, ends_by=signal.SIGQUIT)
        while subprocess.run(["pg_isready", "--quiet", "--dbname", URL], check=False).returncode:
            if not server.is_running():
                raise server.failure()
            time.sleep(0.1)
        with psycopg.connect(URL, autocommit=True) as database:
            for name, fill, table, flags in FRAMEWORKS:
                check(name, fill(database), table, flags)


if __name__ == "__main__":
    main()
