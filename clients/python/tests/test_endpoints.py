"""Endpoints that are no member's client port."""

import socketserver
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest
from harness import WAIT, Proxy, free_port, response, server, until, working

from conclave import Client, Error, Unavailable, connect
from conclave.testing import Cluster

PAGE = "<html>\n<h1>Welcome</h1>\n</html>"
REPLIES = {
    "404": response(404, PAGE),
    "405": response(405, "\0\1"),
    "501": response(501, PAGE),
    "502": response(502, PAGE),
    "redirect": response(302, PAGE),
    "page": response(200, PAGE),
    "text": response(200, "ok"),
    "json": response(200, {"status": "ok"}),
    "ssh": b"SSH-2.0-OpenSSH_9.2\r\n\r\n",
    "hang-up": b"",
    "alert": b"\x15\x03\x03\x00\x02\x02\x32",
    "nginx": response(400, "<title>400 The plain HTTP request was sent to HTTPS port</title>"),
}
CAUSES = dict.fromkeys([*REPLIES, "peer", "metrics"], "does not serve Conclave's client API") | {
    "502": "HTTP 502",
    "alert": "seems to expect TLS; use https://",
    "nginx": "seems to expect TLS; use https://",
    "tls": "seems to expect TLS; use https://",
    "plain": "does not seem to use TLS; use http://",
    "plain-web": "does not seem to use TLS; use http://",
    "closed": "refused the connection",
}


@contextmanager
def replying(reply: bytes) -> Iterator[str]:
    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            self.request.settimeout(WAIT)
            with suppress(OSError):
                self.request.recv(1 << 16)
                self.request.sendall(reply)
                while reply and self.request.recv(1 << 16):
                    pass

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as listener:
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"127.0.0.1:{listener.server_address[1]}"
        finally:
            listener.shutdown()


def peer_of(cluster: Cluster) -> str:
    host, _, port = cluster.endpoints[0].rpartition(":")
    return f"{host}:{int(port) + 1}"


@pytest.fixture(scope="module")
def secure() -> Iterator[Cluster]:
    with Cluster(tls=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def wrong(
    conclave_cluster: Cluster, secure: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[dict[str, str]]:
    with ExitStack() as stack:
        mocks = {kind: stack.enter_context(replying(it)) for kind, it in REPLIES.items()}
        metrics, data = f"http://127.0.0.1:{free_port()}", tmp_path_factory.mktemp("member")
        with server(secure.binary, data, free_port(), f"--listen-metrics-urls={metrics}"):
            yield mocks | {
                "peer": peer_of(conclave_cluster),
                "metrics": metrics,
                "tls": secure.endpoints[0].removeprefix("https://"),
                "plain": f"https://{conclave_cluster.endpoints[0]}",
                "plain-web": f"https://{mocks['404']}",
                "closed": f"127.0.0.1:{free_port()}",
            }


def failure(call: Callable[[], object]) -> str:
    """The first message that does not stem from a slow machine."""
    while True:
        with pytest.raises(Error) as raised:
            call()
        if "no response" not in str(raised.value):
            return str(raised.value)


@pytest.mark.parametrize("user", ["", "ann:secret"])
@pytest.mark.parametrize("kind", CAUSES)
def test_an_error_names_the_endpoint_and_the_cause(
    wrong: dict[str, str], kind: str, user: str
) -> None:
    with connect(wrong[kind], user=user, timeout=0.001) as client:
        calls: list[Callable[[], object]] = [
            client.timestamp,
            client.lock("a", at_least=1).acquire,
            lambda: client.keys.put("a", ""),
            lambda: client.queue("a").put(""),
            lambda: client.queue("a").cancel_matching(key="a"),
        ]
        for message in map(failure, calls):
            assert wrong[kind].rpartition("/")[2] in message and CAUSES[kind] in message
            assert message.isprintable() and not set(message) & set("<\\")


def test_a_peer_port_with_tls(secure: Cluster) -> None:
    for options in (secure.options(), secure.options() | {"cert": "", "key": ""}):
        with connect(peer_of(secure), **(options | {"timeout": 0.001})) as client:
            assert "peer port" in failure(client.timestamp)


@pytest.mark.parametrize("kind", CAUSES)
def test_calls_fail_over(wrong: dict[str, str], cluster: Cluster, name: str, kind: str) -> None:
    endpoints = [wrong[kind], *cluster.endpoints]
    for user in ("", "ann:secret"):
        with connect(endpoints, user=user) as client:
            assert client.timestamp()
    with connect(endpoints) as client, client.election(name).observe() as leaders:
        assert leaders.next(WAIT) is None


@pytest.mark.parametrize("kind", ["metrics", "redirect", "ssh", "tls", "502", "page", "hang-up"])
def test_a_key_write_fails_over_only_if_it_cannot_have_applied(
    wrong: dict[str, str], cluster: Cluster, name: str, kind: str
) -> None:
    with connect([wrong[kind], *cluster.endpoints]) as client:
        with suppress(Unavailable):
            client.keys.put(name, "x")
        assert (client.keys.get(name) is None) == (kind not in ("ssh", "tls"))


def test_a_rejected_write_says_why_and_the_next_one_succeeds(
    wrong: dict[str, str], cluster: Cluster, name: str
) -> None:
    with connect([wrong["405"], *cluster.endpoints]) as client:
        with pytest.raises(Unavailable, match=f"{wrong['405']} .*HTTP 405") as raised:
            client.keys.put(name, "x")
        assert raised.value.may_have_applied
        client.keys.put(name, "x")


def test_a_rejection_by_all_endpoints_is_final(wrong: dict[str, str]) -> None:
    with connect([wrong["404"], wrong["405"]]) as client, pytest.raises(Error) as raised:
        client.queue("a").work(print)
    assert not isinstance(raised.value, Unavailable)


@pytest.mark.parametrize("status", [403, 404])
def test_a_proxy_that_has_served_may_have_forwarded_a_write(
    proxy: Proxy, cluster: Cluster, name: str, status: int
) -> None:
    proxy.rejection, proxy.reject = response(status, PAGE), {b"/v3/kv/txn"}
    with connect([proxy.endpoint, *cluster.endpoints]) as client:
        client.keys.get(name)
        with pytest.raises(Error, match=f"{proxy.endpoint}: HTTP {status}$"):
            client.keys.put(name, "x")
        assert client.keys.get(name) is None


def test_a_worker_outlasts_a_404_beside_a_wrong_endpoint(
    proxy: Proxy, wrong: dict[str, str], name: str
) -> None:
    proxy.rejection, proxy.reject = response(404, PAGE), {b"/v1/queue/take"}
    with connect([proxy.endpoint, wrong["405"]]) as client:
        queue = client.queue(name)
        number = queue.put("", keep_result=600)
        with working(queue, lambda job: "done"):
            until(lambda: proxy.rejected > 1)
            proxy.reject = set()
            assert queue.result(number, wait=WAIT) == b"done"


@pytest.mark.parametrize("reply", [response(421, "see host-whitelist"), response(200, " ")])
def test_a_members_reply_suggests_no_other_port(reply: bytes) -> None:
    with replying(reply) as endpoint, connect(endpoint) as client:
        assert "peer port" not in failure(lambda: client.queue("a").cancel_matching(key="a"))


def observe(client: Client, stop: threading.Event) -> None:
    with client.election("a").observe():
        stop.wait(WAIT)


@pytest.mark.parametrize(
    "loop",
    [
        lambda client, stop: client.queue("a").work(print, stop=stop),
        lambda client, stop: client.election("a").lead(print, stop=stop),
        observe,
    ],
    ids=["worker", "leader", "stream"],
)
def test_a_loop_logs_the_cause(
    cluster: Cluster,
    caplog: pytest.LogCaptureFixture,
    loop: Callable[[Client, threading.Event], None],
) -> None:
    stop = threading.Event()
    with ThreadPoolExecutor() as threads, connect(peer_of(cluster), timeout=0.01) as client:
        running = threads.submit(loop, client, stop)
        until(lambda: f"{peer_of(cluster)} {CAUSES['peer']}" in caplog.text)
        stop.set()
        running.result(WAIT)
