"""The network in front of a site: forwards connections from 127.0.0.2 to 127.0.0.1, with a delay each way.

relay.py MILLISECONDS PORT...
"""

import asyncio
import sys


class Relay:
    def __init__(self, delay, port):
        self.delay = delay
        self.port = port

    async def accept(self, reader, writer):
        try:
            site_reader, site_writer = await asyncio.open_connection("127.0.0.1", self.port)
        except OSError:
            writer.close()
            return
        await asyncio.gather(self.forward(reader, site_writer), self.forward(site_reader, writer))

    async def forward(self, reader, writer):
        """Forwards data with a constant latency, without limiting the throughput."""
        later = asyncio.get_running_loop().call_later
        try:
            while data := await reader.read(65536):
                later(self.delay, writer.write, data)
        except OSError:
            pass
        later(self.delay, writer.close)


async def main(milliseconds, *ports):
    for port in ports:
        relay = Relay(float(milliseconds) / 1000, int(port))
        await asyncio.start_server(relay.accept, "127.0.0.2", port, backlog=1000)
    await asyncio.Event().wait()


asyncio.run(main(*sys.argv[1:]))
