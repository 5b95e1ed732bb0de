"""A TCP proxy on loopback that adds a constant delay, for `bench/run network`.

Usage: delay.py ROUND_TRIP_MS LISTEN_PORT:TARGET_PORT...

Each direction gets half of the delay. Bandwidth is unlimited, and nothing is lost.
"""

import asyncio
import contextlib
import selectors
import socket
import sys
import time

HOST = "127.0.0.1"


async def forward(source: asyncio.StreamReader, sink: asyncio.StreamWriter, delay: float) -> None:
    """Copies until either side closes. Reading continues while earlier data waits."""
    sink.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def receive() -> None:
        with contextlib.suppress(OSError):
            while data := await source.read(1 << 20):
                in_flight.put_nowait((time.monotonic() + delay, data))
        in_flight.put_nowait((time.monotonic() + delay, b""))

    receiving = asyncio.create_task(receive())
    with contextlib.closing(sink):
        while True:
            due, data = await in_flight.get()
            if (left := due - time.monotonic()) > 0:
                await asyncio.sleep(left)
            if not data or sink.is_closing():
                break
            sink.write(data)
    receiving.cancel()


async def listen(port: int, target: int, rtt_ms: float) -> asyncio.Server:
    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection(HOST, target)
            delay = rtt_ms / 2000
            await asyncio.gather(
                forward(reader, far_writer, delay), forward(far_reader, writer, delay)
            )

    return await asyncio.start_server(connect, HOST, port)


def precise_loop() -> asyncio.AbstractEventLoop:
    """The default loop uses epoll, which rounds its timeouts up to milliseconds."""
    return asyncio.SelectorEventLoop(selectors.SelectSelector())


async def main(rtt_ms: str, *routes: str) -> None:
    pairs = (route.split(":") for route in routes)
    servers = [await listen(int(port), int(target), float(rtt_ms)) for port, target in pairs]
    await asyncio.gather(*(server.serve_forever() for server in servers))


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=precise_loop) as runner:
        runner.run(main(*sys.argv[1:]))
