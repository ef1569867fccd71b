/** Example shell commands for losing and recovering a region. The tests also run them. */

import type { System } from "./system.js";

export function firstSteps({ balancer, west, links, folder }: System): [string, string] {
  const lost = `
LOGIN=${balancer} WEST=${west} LINKS=${links} COOKIES=${folder}
login() { curl -s -c $COOKIES/$1 -d "user=$1&password=$2" $LOGIN/login | cut -d'"' -f4; }

ANNA=$(login anna apple)
curl -H "Authorization: Bearer $ANNA" $WEST/me
curl -X DELETE $LINKS/west                        # cuts the west off
curl -H "Authorization: Bearer $ANNA" $WEST/me    # knows how old its view is, and refuses after 8 s
curl -b $COOKIES/anna -X POST $LOGIN/logout       # the east goes on
BEN=$(login ben banana)
curl -H "Authorization: Bearer $BEN" $LOGIN/me
`;
  const back = `
curl -X PUT $LINKS/west                           # brings it back
curl --retry 9 --retry-delay 1 -H "Authorization: Bearer $ANNA" $WEST/me    # it has received the logout
`;
  return [lost, back];
}
