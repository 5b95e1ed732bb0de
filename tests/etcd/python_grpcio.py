"""Tests multiple addresses and compressed requests with gRPC's C core, which underlies the
Python, C++, Ruby and PHP clients."""

import json
import os
import ssl
import sys
import urllib.request
from pathlib import Path

import grpc


def call(channel, method, request, **options):
    """Makes a unary call with raw bytes, so that no generated code is needed."""
    return channel.unary_unary(f"/etcdserverpb.{method}")(
        request, timeout=10, wait_for_ready=True, **options
    )


def text(number, value):
    """Encodes a length-delimited protobuf field."""
    return bytes([number << 3 | 2, len(value)]) + value


def connect(target):
    if not secrets:
        return grpc.insecure_channel(target)
    authority, certificate, key = (Path(file).read_bytes() for file in secrets)
    credentials = grpc.ssl_channel_credentials(authority, key, certificate)
    # A target with several addresses is not a server's name.
    options = [("grpc.ssl_target_name_override", "127.0.0.1")]
    return grpc.secure_channel(target, credentials, options)


def log_in(channel):
    """Authenticates, and returns the metadata for later calls."""
    if not secrets:
        return ()
    user, password = os.environ["ETCDCTL_USER"].encode().split(b":")
    answer = call(channel, "Auth/Authenticate", text(1, user) + text(2, password))
    # Skip the header. The token follows it.
    rest = answer[2 + answer[1] :]
    return (("token", rest[2 : 2 + rest[1]].decode()),)


addresses = sys.argv[1].split(",")
names = ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"]
secrets = [os.environ[name] for name in names if name in os.environ]
scheme, context = "http", None
if secrets:
    scheme, context = "https", ssl.create_default_context(cafile=secrets[0])
    context.load_cert_chain(*secrets[1:])
url = f"{scheme}://{addresses[0]}/version"
with urllib.request.urlopen(url, timeout=10, context=context) as answer:
    _, minor, _ = json.load(answer)["etcdserver"].split(".")
# Call twice, since only the first call sends its headers in full.
compressions = 2 * [grpc.Compression.NoCompression]
# etcd 3.4 and earlier reject compressed requests.
if int(minor) > 4:
    compressions += 2 * [grpc.Compression.Gzip]
targets = [addresses[0], "ipv4:" + ",".join(addresses)]
for place, target in enumerate(targets):
    with connect(target) as channel:
        metadata = log_in(channel)
        key, value = b"grpcio%d" % place, b"v" * 100
        for compression in compressions:
            options = {"compression": compression, "metadata": metadata}
            call(channel, "KV/Put", text(1, key) + text(2, value), **options)
            found = call(channel, "KV/Range", text(1, key), **options)
            assert text(5, value) in found, (target, compression, found)
print("done")
