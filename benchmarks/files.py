#!/usr/bin/env python3
"""Measures built-in TLS and files beside nginx, and rewrites those tables of benchmarks/README.md."""

import hashlib
import json
import os
import re
import shlex
import socket
import struct
import subprocess
import sys
import time
import zlib
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import harness
import pages
from harness import Store
from pages import Table

MEMBER = ("node", harness.ROOT / "benchmarks/member.mjs")
CLIENTS = harness.ROOT / "crates/esker/tests/nostr-tools"
SIZES = {"20 KB": 20_000, "300 KB": 300_000, "5 MB": 5_000_000}
UPLOADS = 20
# The largest picture that /media takes.
PICTURE_BYTES = 32 << 20
# The memory that the uploads to each path may add, in MiB (docs/relay/media.md).
BUDGETS = {"upload": 50, "media": 150}

NGINX = """daemon off; worker_processes auto; pid nginx.pid; error_log stderr; events {}
http {
    access_log off; sendfile on; keepalive_requests 1000000;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    ssl_protocols TLSv1.3; proxy_ssl_protocols TLSv1.3; proxy_ssl_session_reuse off;
    proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;
    SERVERS
}"""


@dataclass(frozen=True)
class Way:
    """A way to the relay over TLS, and the processes that serve it."""

    port: int
    # `esker bench` has no setting for certificates, so another nginx is its TLS client.
    plain_port: int
    pids: list[int]


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def start_nginx(stack: ExitStack, folder: Path, port: int, servers: str) -> list[int]:
    """Returns the process ids of its workers."""
    configuration = folder / f"{port}.conf"
    configuration.write_text(NGINX.replace("SERVERS", servers))
    command = f"exec nginx -p . -c {shlex.quote(str(configuration))}"
    pid = stack.enter_context(harness.peer(folder, f"ws://127.0.0.1:{port}", command))
    return [int(worker) for worker in harness.run("pgrep", "-P", pid).split()]


def start(stack: ExitStack, store: Store) -> tuple[str, dict[str, Way]]:
    """Starts the relay, alone and behind nginx. Returns its plain URL, too."""
    folder, (plain, own, proxy, to_own, to_proxy) = store.folder, [free_port() for _ in range(5)]
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key.pem"]
    names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    harness.run("openssl", "req", "-x509", *key, *names, "-out", "certificate.pem", cwd=folder)
    (folder / "esker.toml").write_text(f"""listen = "127.0.0.1:{plain}"
        relay = {{ url = "wss://localhost:{own}", pubkey = "{harness.run(*MEMBER, "key").strip()}" }}
        tls = {{ listen = "127.0.0.1:{own}", certificate_file = "certificate.pem", key_file = "key.pem" }}
        media = {{ enabled = true, author_bytes = 0 }}""")
    command = f"cd {shlex.quote(str(folder))} && exec {shlex.quote(str(store.program))} serve"
    relay = stack.enter_context(harness.peer(folder, f"ws://127.0.0.1:{own}", command))
    front = f"""server {{
        listen 127.0.0.1:{proxy} ssl; ssl_certificate certificate.pem; ssl_certificate_key key.pem;
        location / {{ proxy_pass http://127.0.0.1:{plain}; }}
        location ~ "^/[0-9a-f]{{64}}$" {{ root "{folder}"; }}
    }}"""
    workers = start_nginx(stack, folder, proxy, front)
    client = "server {{ listen 127.0.0.1:{}; location / {{ proxy_pass https://127.0.0.1:{}; }} }}"
    start_nginx(stack, folder, to_own, client.format(to_own, own) + client.format(to_proxy, proxy))
    ways = {"Esker": Way(own, to_own, [relay]), "nginx": Way(proxy, to_proxy, [relay, *workers])}
    return f"ws://127.0.0.1:{plain}", ways


def new_file(folder: Path, size: int) -> Path:
    """A file that is named after its hash. It has a hole after its first megabytes."""
    content = os.urandom(min(size, 5_000_000))
    path = folder / hashlib.sha256(content.ljust(size, b"\0")).hexdigest()
    path.write_bytes(content)
    path.chmod(0o644)
    os.truncate(path, size)
    return path


def new_picture(folder: Path, size: int) -> Path:
    """A PNG of nearly this size that is named after its hash. It is all pixels, so cleaning copies all of it."""

    def chunk(kind: bytes, data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    width = 4000
    height = max(1, size // (width + 2) - 1)
    rows = (b"\0" + os.urandom(width)) * height
    header = chunk(b"IHDR", struct.pack(">IIB4x", width, height, 8))
    content = b"\x89PNG\r\n\x1a\n" + header + chunk(b"IDAT", zlib.compress(rows, 0)) + chunk(b"IEND", b"")
    path = folder / hashlib.sha256(content).hexdigest()
    path.write_bytes(content)
    return path


def upload(way: Way, endpoint: str, path: Path, token: str) -> None:
    headers = ["-H", token, "-H", f"X-SHA-256: {path.name}"]
    command = ["curl", "-sSfko", os.devnull, *headers, "-T", str(path), f"https://localhost:{way.port}/{endpoint}"]
    subprocess.run(command, check=True)


def token_for(paths: list[Path]) -> str:
    return harness.run(*MEMBER, "token", *(path.name for path in paths)).strip()


def downloads_per_second(way: Way, path: Path, seconds: int) -> float:
    report = harness.run("wrk", "-t1", "-c16", f"-d{seconds}s", f"https://localhost:{way.port}/{path.name}")
    rate = re.search(r"Requests/sec: *(\S+)", report)
    if not rate or "Non-2xx" in report:
        sys.exit(report)
    return float(rate[1])


def screen_cpu_ms(store: Store, way: Way, seconds: int) -> float:
    """The benchmark knows the relay's time for a screen, so the others' follows from their share."""
    before = harness.cpu_ms(way.pids[:1]), harness.cpu_ms(way.pids)
    app = ["bench", "app", "--browser", "--corpus=corpus.jsonl", "--notes=0", f"--seconds={seconds}", "--json"]
    target = ["--url", f"ws://127.0.0.1:{way.plain_port}", "--pid", way.pids[0]]
    figures = json.loads(harness.run(store.program, *app, *target, cwd=store.folder))
    share = (harness.cpu_ms(way.pids[:1]) - before[0]) / (harness.cpu_ms(way.pids) - before[1])
    return float(figures["together"]["relay_cpu_ms"]) / share


def memory_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon")) / 1024


def chat_beside(url: str, way: Way, endpoint: str, paths: list[Path], seconds: int) -> tuple[float, float]:
    """The p99 of a chat that lasts as long as the uploads, but at least some seconds, and the relay's most memory."""
    token, memory, end = token_for(paths), memory_mib(way.pids[0]), time.monotonic() + seconds
    command = [*map(str, MEMBER), "chat", url]
    chat = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    with ThreadPoolExecutor(UPLOADS + 1) as pool:
        uploads = [pool.submit(upload, way, endpoint, path, token) for path in paths]
        pause = pool.submit(time.sleep, end - time.monotonic())
        while wait([pause, *uploads], timeout=0.02).not_done:
            memory = max(memory, memory_mib(way.pids[0]))
    p99 = float(chat.communicate()[0])
    for done in uploads:
        done.result()
    return p99, memory


def measure_uploads(folder: Path, url: str, way: Way, size: int, seconds: int) -> Table:
    """Exits if the uploads to a path add more memory than their budget."""
    table = Table()

    def measure(column: str, endpoint: str, paths: list[Path]) -> float:
        os.sync()
        p99, memory = chat_beside(url, way, endpoint, paths, seconds)
        table.add("a chat's time to `OK`, p99, ms", column, p99)
        table.add("the relay's memory, MiB", column, memory)
        for path in paths:
            path.unlink()
        return memory

    # Pictures come last, because the allocator may keep their memory for a while.
    idle = max(measure("alone", "upload", []) for _ in range(3))
    for endpoint, create, length in [("upload", new_file, size), ("media", new_picture, min(size, PICTURE_BYTES))]:
        for _ in range(3):
            paths = [create(folder, length) for _ in range(UPLOADS)]
            added = measure(f"beside {UPLOADS} uploads to `/{endpoint}`", endpoint, paths) - idle
            if added >= BUDGETS[endpoint]:
                sys.exit(f"the uploads to /{endpoint} added {added:.0f} MiB; the budget is {BUDGETS[endpoint]} MiB")
    return table


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--events", type=int, default=30_000, help="the size of the corpus")
    parser.add_argument("--seconds", type=int, default=3, help="the duration of each measurement")
    parser.add_argument("--upload-bytes", type=int, default=100_000_000, help="the size of each large upload")
    args = parser.parse_args()
    program, beside = harness.build(args.program), Table()
    if not (CLIENTS / "node_modules").exists():
        harness.run("npm", "ci", "--ignore-scripts", cwd=CLIENTS)
    with harness.new_store(program, args.folder, None) as store, ExitStack() as stack:
        corpus = ["bench", "corpus", f"--events={args.events}", "--end=now", "corpus.jsonl"]
        harness.run(program, *corpus, cwd=store.folder)
        store.run("import", "corpus.jsonl")
        store.run("reindex")
        url, ways = start(stack, store)
        files = {name: new_file(store.folder, size) for name, size in SIZES.items()}
        for path in files.values():
            upload(ways["Esker"], "upload", path, token_for([path]))
        for _ in range(3):
            for column, way in ways.items():
                beside.add("CPU time of a first screen, ms", column, screen_cpu_ms(store, way, args.seconds))
            for name, path in files.items():
                for column, way in ways.items():
                    beside.add(
                        f"downloads of {name}, per second", column, downloads_per_second(way, path, args.seconds)
                    )
        load = measure_uploads(store.folder, url, ways["Esker"], args.upload_bytes, 3 * args.seconds)
    blocks = {"files": beside.markdown(), "uploads": load.markdown()}
    pages.write_blocks(args.root, blocks, pages.BENCHMARKS_PAGE)


if __name__ == "__main__":
    main()
