"""Runs the whole system until Ctrl-C, and prints example commands: `python serve.py PORT`."""

import signal
import sys

from deployment import deployment, is_free

COMMANDS = """\
ISSUER={issuer}

# A client acts for itself; then the API asks what the token is good for.
TOKEN=$(curl -s -u worker:worker-secret $ISSUER/token \\
  -d grant_type=client_credentials -d scope=notes:read | sed 's/.*"access_token":"//; s/".*//')
curl -s -u api:api-secret $ISSUER/introspect -d token=$TOKEN; echo

# A device asks for access, and learns that it has to wait. Open its verification_uri_complete, log
# in as alice with the password wonderland, and allow it. Then repeat the last command.
DEVICE=$(curl -s $ISSUER/device_authorization -d client_id=tv -d scope=notes:read); echo "$DEVICE"
CODE=$(echo "$DEVICE" | sed 's/.*"device_code":"//; s/".*//')
curl -s $ISSUER/token -d client_id=tv -d device_code=$CODE \\
  -d grant_type=urn:ietf:params:oauth:grant-type:device_code; echo
"""


def main(port: int) -> None:
    """Starts everything, prints the first steps, waits, and ends everything."""
    if not is_free(port):
        sys.exit(f"Port {port} is taken. Name another one: run {port + 1}")
    # Treat both signals like Ctrl-C, even if a script started this process in the background.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    print("Starting three nodes, three instances and a balancer.", flush=True)
    try:
        with deployment(port) as system:
            print(f"\n{COMMANDS.format(issuer=system.issuer)}")
            print(f"Logs are in {system.folder}. Ctrl-C ends everything.", flush=True)
            signal.pause()
    except KeyboardInterrupt:
        print("\nEverything has ended.")


if __name__ == "__main__":
    main(int(sys.argv[1]))
