"""All that the server keeps is in the cluster: whatever one instance writes, each of them reads."""

from jeton.authlib import Store
from jeton.sync import Client

from oauth_server.settings import KEY, NODES
from oauth_server.users import USERS

tenant = Client(NODES).tenant("oauth").strict()
store = Store(tenant, load_user=USERS.get, pepper=KEY)
