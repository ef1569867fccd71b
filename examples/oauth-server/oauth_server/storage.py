"""The connection to the cluster, which stores all state that the instances share."""

from jeton.authlib import Store
from jeton.sync import Client

from oauth_server.settings import KEY, NODES
from oauth_server.users import USERS

tenant = Client(NODES).tenant("oauth").strict()
store = Store(tenant, load_user=USERS.get, pepper=KEY, origin=True)
