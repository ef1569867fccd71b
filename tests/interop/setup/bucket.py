"""A real S3 server on a host of its own."""

import json
import os
import re
import subprocess

from hosts import Host, output, run, wait_for

# The rights of each access key. All keys have the same secret.
KEYS = {"first": ["Admin"], "second": ["Admin"], "reader": ["Read", "List"]}
SECRET = "secret"


class Bucket:
    """An empty bucket, whose `place` the manual's commands name."""

    place = "s3://bucket/jeton"

    def __init__(self) -> None:
        self._host = Host(100)
        self._url = f"http://{self._host.address}:8333"
        self._keys = dict(KEYS)
        self._start()
        wait_for(lambda: self._call("first", "PUT").returncode == 0)

    def variables(self, key: str = "first") -> dict[str, str]:
        """Returns the environment of a caller with this key."""
        return {
            "AWS_ACCESS_KEY_ID": key,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": self._url,
            "AWS_ALLOW_HTTP": "true",
        }

    def files(self) -> set[str]:
        return set(re.findall("<Key>(.*?)</Key>", output(self._call("reader", "GET"))))

    def revoke(self, key: str) -> None:
        del self._keys[key]
        self._server.kill()
        self._server.wait()
        self._start()
        wait_for(self.files)
        assert self._call(key, "GET").returncode != 0

    def _start(self) -> None:
        host = self._host
        identities = [
            {
                "name": key,
                "credentials": [{"accessKey": key, "secretKey": SECRET}],
                "actions": rights,
            }
            for key, rights in self._keys.items()
        ]
        (host.home / "s3.json").write_text(json.dumps({"identities": identities}))

        flags = f"server -dir . -ip {host.address} -master.telemetry=false -s3 -s3.config s3.json"
        with (host.home / "weed.log").open("a") as log:
            command = [*host.enter(user_id=0), os.environ["WEED"], *flags.split()]
            self._server = subprocess.Popen(
                command, cwd=host.home, env=host.variables, stdout=log, stderr=log
            )

    def _call(self, key: str, method: str) -> subprocess.CompletedProcess[str]:
        signature = f"--aws-sigv4 aws:amz:us-east-1:s3 --user {key}:{SECRET}"
        command = f"curl --fail {signature} -X {method} {self._url}/bucket"
        return run(*command.split(), env=self._host.variables)
