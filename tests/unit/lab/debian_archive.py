"""A small signed Debian archive on loopback."""

import hashlib
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from rabbitmq_ec2.lab.system import run


class Key:
    """A signing key in a GnuPG home of its own."""

    def __init__(self, home: Path) -> None:
        self.keyring = home / "archive.gpg"
        self._gpg = ("gpg", "--batch", f"--homedir={home}")
        run([*self._gpg, "--passphrase=", "--quick-generate-key", "Archive", "ed25519", "sign", "never"])
        run([*self._gpg, f"--output={self.keyring}", "--export"])

    def sign(self, text: str) -> str:
        return run([*self._gpg, "--clearsign"], stdin=text).stdout

    def close(self) -> None:
        run(["gpgconf", f"--homedir={self.keyring.parent}", "--kill", "gpg-agent"])


class Archive:
    """Serves `root`, or answers every request with `status` if that is set."""

    def __init__(self, root: Path, key: Key) -> None:
        self.root, self.key = root, key
        self.status: int | None = None
        self.requests: list[str] = []
        archive = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                archive.requests.append(self.path)
                file = root / self.path.lstrip("/")
                body = file.read_bytes() if file.is_file() else b""
                self.send_response(archive.status or (200 if file.is_file() else 404))
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def publish(self, suite: str, versions: dict[str, str]) -> None:
        """Each package's file holds its version. The index has expired, as a snapshot's has."""
        architecture = run(["dpkg", "--print-architecture"]).stdout.strip()
        index, path = "", f"main/binary-{architecture}/Packages"
        for name, version in versions.items():
            digest = self._write(f"pool/{name}.deb", version)
            index += f"Package: {name}\nVersion: {version}\nArchitecture: all\nFilename: pool/{name}.deb\n"
            index += f"Size: {len(version)}\nSHA256: {digest}\n\n"
        digest = self._write(f"dists/{suite}/{path}", index)
        release = (
            f"Codename: {suite}\nDate: Mon, 01 Jan 2024 00:00:00 UTC\nValid-Until: Mon, 08 Jan 2024 00:00:00 UTC\n"
            f"Architectures: {architecture}\nComponents: main\nSHA256:\n {digest} {len(index)} {path}\n"
        )
        self._write(f"dists/{suite}/InRelease", self.key.sign(release))

    def _write(self, path: str, text: str) -> str:
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)
        return hashlib.sha256(text.encode()).hexdigest()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
