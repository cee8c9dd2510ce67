#!/usr/bin/python3
"""Read pages from an Everpage cluster at an LSN, and write them to standard output.

This client uses only modules generated from the .proto files (see setup.sh) and stock gRPC. It is the model for clients in
other languages; docs/reference/page-api.md describes the protocol.
"""

import argparse
import re
import struct
import sys
import time

import grpc
import xxhash

from everpage.v1 import page_pb2, page_pb2_grpc, types_pb2

PAGE_SIZE = 8192
NODE_NAME = "everpage.internal"  # in the certificate of every node
FINAL_CODES = (types_pb2.CODE_INVALID, types_pb2.CODE_NOT_FOUND, types_pb2.CODE_OUT_OF_WINDOW)
RPC_CODES = {
    grpc.StatusCode.PERMISSION_DENIED: types_pb2.CODE_DENIED,
    grpc.StatusCode.NOT_FOUND: types_pb2.CODE_NOT_FOUND,
    grpc.StatusCode.INVALID_ARGUMENT: types_pb2.CODE_INVALID,
}
ROUNDS = 3
TIMEOUT = 15  # seconds for one call; a node waits up to 10 for an LSN that it has not reached


class ReadError(Exception):
    """A read failed. code is a types_pb2.Code."""

    def __init__(self, code, message):
        super().__init__(message)
        self.code = code


def rpc_error(address, error):
    return ReadError(RPC_CODES.get(error.code(), types_pb2.CODE_UNAVAILABLE), f"node {address}: {error.details()}")


def pem_blocks(path, label):
    with open(path, "rb") as f:
        blocks = re.findall(rb"-----BEGIN [A-Z ]*%b-----.*?-----END [A-Z ]+-----" % label, f.read(), re.DOTALL)
    return [block + b"\n" for block in blocks]


def load_credentials(cert, ca=None):
    """Read a file of "everpage cert issue": a private key, its certificate, then the CA certificates."""
    keys, certificates = pem_blocks(cert, b"PRIVATE KEY"), pem_blocks(cert, b"CERTIFICATE")
    if not keys or not certificates:
        raise ValueError(f"{cert} must contain a private key and a certificate")
    roots = pem_blocks(ca, b"CERTIFICATE") if ca else certificates[1:]
    if not roots:  # gRPC would fall back to the public CAs
        raise ValueError(f"{ca or cert} contains no CA certificate")
    return grpc.ssl_channel_credentials(b"".join(roots), keys[0], certificates[0])


def mix(x):
    """One step of splitmix64."""
    x = (x + 0x9E3779B97F4A7C15) % 2**64
    x = (x ^ x >> 30) * 0xBF58476D1CE4E5B9 % 2**64
    x = (x ^ x >> 27) * 0x94D049BB133111EB % 2**64
    return x ^ x >> 31


def replicas(shard_map, rel, block):
    """Return the addresses of the nodes that store a block, in order of preference."""
    segment = block // shard_map.segment_blocks
    own = [chunk for chunk in shard_map.chunks if chunk.rel == rel and chunk.segment == segment]
    entry = own[0] if own else shard_map.replicas[mix(mix(rel.rel << 32 | segment)) % shard_map.shards]
    return [shard_map.nodes[i].address for i in entry.nodes]


def checksum(request, pages, source):
    """Compute GetPagesResponse.checksum from what was requested."""
    at, rel, blocks = request.at, request.rel, request.blocks
    key = struct.pack(f"<IQ5I{len(blocks)}I", at.branch, at.lsn, rel.spc, rel.db, rel.rel, rel.fork, len(blocks), *blocks)
    return xxhash.xxh64(key + pages + (b"" if source == "default" else source.encode())).intdigest()


class Client:
    """Reads the main branch of a source. Without a name, it stays with the one that the cluster chooses first."""

    def __init__(self, address, credentials, server_name=NODE_NAME, source=""):
        self._source = source
        self._seed, self._credentials, self._stubs, self._map, self._main = address, credentials, {}, None, 0
        # The name is verified as usual; the option only replaces the host part of the address as the expected name.
        self._options = [("grpc.enable_http_proxy", 0)] + ([("grpc.ssl_target_name_override", server_name)] if server_name else [])

    def _stub(self, address):
        if address not in self._stubs:
            self._stubs[address] = page_pb2_grpc.PageServiceStub(grpc.secure_channel(address, self._credentials, self._options))
        return self._stubs[address]

    def _metadata(self):
        return [("everpage-source", self._source)] if self._source else []

    def _refresh(self):
        """Fetch the shard map from all nodes, since one of them may not have heard of a failover yet."""
        pending, asked, maps, error = {self._seed}, set(), [], None
        pending.update(node.address for node in (self._map.nodes if self._map else ()))
        while pending := pending - asked - {""}:
            calls = {a: self._stub(a).GetShardMap.future(page_pb2.GetShardMapRequest(), TIMEOUT, self._metadata()) for a in pending}
            asked.update(calls)
            for address, call in calls.items():
                try:
                    m = call.result()
                    told = m.source or "default"  # older releases ignore the metadata
                    if not self._source and not m.source_unused:
                        self._source = told
                    if self._source not in ("", told):
                        error = ReadError(types_pb2.CODE_NOT_FOUND, f"node {address} does not know source {self._source}")
                        continue
                    maps.append(m)
                    pending.update(node.address for node in m.nodes)
                except grpc.RpcError as e:
                    error = rpc_error(address, e)
        if not maps:
            raise error
        if not self._source:
            raise ReadError(types_pb2.CODE_INVALID, "the cluster has no source, or several; choose one with --source")
        self._map = max(maps, key=lambda m: m.epoch)
        self._main = max(maps, key=lambda m: (m.main_epoch, m.main)).main

    def _read(self, address, request):
        try:
            [response] = self._stub(address).GetPages(iter([request]), TIMEOUT, self._metadata())
        except grpc.RpcError as e:
            raise rpc_error(address, e) from None
        if response.status.code != types_pb2.CODE_OK:
            raise ReadError(response.status.code, response.status.message)
        if len(response.pages) != PAGE_SIZE or response.checksum != checksum(request, response.pages, self._source):
            raise ReadError(types_pb2.CODE_CORRUPT, f"node {address}: the response does not match the request")
        return response.pages

    def _page(self, rel, block, lsn):
        at = types_pb2.Position(branch=self._main, lsn=lsn, main=True)
        request = page_pb2.GetPagesRequest(at=at, rel=rel, blocks=[block], map_epoch=self._map.epoch)
        error = ReadError(types_pb2.CODE_UNAVAILABLE, f"no node stores block {block}")
        for address in replicas(self._map, rel, block):
            try:
                return self._read(address, request)
            except ReadError as e:
                if e.code in FINAL_CODES or e.code == types_pb2.CODE_MAIN_MOVED:
                    raise
                error = e
        raise error

    def pages(self, rel, blocks, lsn):
        """Return the blocks of a types_pb2.RelFork as of an LSN, all from the same branch."""
        if lsn == 0:
            raise ValueError("the LSN must not be 0/0")
        for attempt in range(ROUNDS):
            if attempt or not self._map:
                time.sleep(0.1 * attempt)
                self._refresh()
            try:
                return [self._page(rel, block, lsn) for block in blocks]
            except ReadError as e:
                if e.code in FINAL_CODES or attempt == ROUNDS - 1:
                    raise


def lsn(text):
    match = re.fullmatch(r"([0-9A-Fa-f]{1,8})/([0-9A-Fa-f]{1,8})", text)
    if not match:
        raise ValueError(text)
    return int(match[1], 16) << 32 | int(match[2], 16)


def relation(text):
    spc, db, rel = map(int, re.sub(r"^global/", "1664/0/", re.sub(r"^base/", "1663/", text)).split("/"))
    return types_pb2.RelFork(spc=spc, db=db, rel=rel)


def block(text):
    if not 0 <= int(text) < 2**32:
        raise ValueError(text)
    return int(text)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", required=True, help="HOST:PORT of any node")
    parser.add_argument("--tls-cert", required=True, help='file written by "everpage cert issue"')
    parser.add_argument("--tls-ca", help="file with the CA certificates to trust (default: those in --tls-cert)")
    parser.add_argument("--tls-name", default=NODE_NAME, help="name in the nodes' certificates; empty: each node's host")
    parser.add_argument("--source", default="", help="name of the source (default: the source named default, or the only one)")
    parser.add_argument("--lsn", required=True, type=lsn, help="such as 0/16B3740")
    parser.add_argument("relation", type=relation, help="base/DB/REL, global/REL or SPC/DB/REL; the main fork is read")
    parser.add_argument("block", type=block, nargs="+")
    args = parser.parse_args()
    try:
        client = Client(args.server, load_credentials(args.tls_cert, args.tls_ca), args.tls_name, args.source)
        pages = client.pages(args.relation, args.block, args.lsn)
    except ReadError as e:
        sys.exit(f"getpage.py: {types_pb2.Code.Name(e.code)}: {e}")
    except (OSError, ValueError) as e:
        sys.exit(f"getpage.py: {e}")
    sys.stdout.buffer.write(b"".join(pages))


if __name__ == "__main__":
    main()
