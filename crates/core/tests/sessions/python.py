"""Prints sessions as Python's libraries store them, for values.txt: name, place, user, bytes.

    pip install django django-redis flask flask-session flask-login redis
"""

import datetime
import decimal
import json
import pickle
import uuid
from collections import OrderedDict

import flask
import flask_login
import flask_session
import redis
from django.core.cache.backends.redis import RedisSerializer
from django_redis.serializers.pickle import PickleSerializer


def show(name, place, user, value):
    print(name, place, user, value.hex())


def django_session(user, protocol):
    # The name of the field and the user occur earlier, so pickle refers to its memo for both.
    field = "_auth_user_id"
    session = {
        "form": {field: "mallory", "next": user},
        "typed": pickle.dumps({field: "mallory"}, protocol).decode("latin-1"),
        "cart": [(1, 2.5, None), {3}, frozenset([4]), b"\x00.", bytearray(b"u."), 2**70, -300],
        "objects": [datetime.date(2030, 1, 2), decimal.Decimal("1.5"), uuid.UUID(int=7)],
        "ordered": OrderedDict([(field, "mallory")]),
    }
    if user is not None:
        session[field] = user
    session["_auth_user_backend"] = "django.contrib.auth.backends.ModelBackend"
    session["later"] = {field: "mallory"}
    return session


for protocol in range(2, 6):
    session = django_session("alice", protocol)
    show(f"django-{protocol}", "_auth_user_id", "alice", RedisSerializer(protocol).dumps(session))
show("django-redis", "_auth_user_id", "alice", PickleSerializer({}).dumps(django_session("alice", 4)))
show("django-anonymous", "_auth_user_id", "-", RedisSerializer().dumps(django_session(None, 5)))
for number in [7, 300, 70_000, -5, 2**40, 2**64]:
    show("pickle-number", "user.id", number, pickle.dumps({"user": {"id": number}}))
show("pickle-ordered", "id", "alice", pickle.dumps(OrderedDict(id="alice")))
many = {str(number): "" for number in range(300)}
show("pickle-long-memo", "id", "299", pickle.dumps({**many, "id": list(many)[-1]}, 2))


class RecordingRedis(redis.Redis):
    """Keeps the last value, and connects to nothing."""

    def set(self, name, value, **_):
        self.value = value


def flask_value(user, form, /, **more):
    app, store = flask.Flask("shop"), RecordingRedis()
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=store, SESSION_SERIALIZATION_FORMAT=form)
    flask_session.Session(app)
    flask_login.LoginManager(app)

    @app.route("/")
    def log_in():
        flask.session["form"] = {"_user_id": "mallory"}
        flask.session["typed"] = b"\xa8_user_id\xa7mallory"
        if user is not None:
            person = flask_login.UserMixin()
            person.id = user
            flask_login.login_user(person)
        flask.session["cart"] = [1.5, None, True, -70_000, 2**40, "x" * 300, list(range(20))]
        flask.session["seen"] = datetime.datetime(2030, 1, 2, tzinfo=datetime.timezone.utc)
        flask.session.update(more)
        return ""

    app.test_client().get("/")
    return store.value


show("flask", "_user_id", "alice", flask_value("alice", "msgpack"))
show("flask-json", "_user_id", "alice", flask_value("alice", "json"))
show("flask-anonymous", "_user_id", "-", flask_value(None, "msgpack"))
show("flask-many-fields", "_user_id", "7", flask_value(7, "msgpack", **dict.fromkeys("abcdefghijklmnop")))
for number in [7, 300, -5, -300, 2**63]:
    show("msgpack-number", "user.id", number, flask_value(None, "msgpack", user={"id": number}))
show("python-json", "id", "zoë😀", json.dumps({"price": float("nan"), "id": "zoë😀"}).encode())
