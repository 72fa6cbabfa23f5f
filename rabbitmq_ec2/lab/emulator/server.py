"""The HTTP server: checks whether a request is allowed, and then lets moto answer it. One request at a time.

moto's models are not made for threads, and the supervisor uses them too. So there is one lock for all of them. Requests
are read and answers are written without it: a client that stops in the middle (a frozen host) delays nobody.
"""

import gzip
import io
import json
import logging
import threading
from collections.abc import Callable, Iterable, Mapping
from typing import Any
from xml.sax.saxutils import escape

from moto.moto_server.werkzeug_app import DomainDispatcherApplication, MotoRequestHandler, create_backend_app
from werkzeug.serving import make_server
from werkzeug.test import run_wsgi_app

from rabbitmq_ec2.lab.emulator import account, api_faults
from rabbitmq_ec2.lab.emulator.iam import authorization
from rabbitmq_ec2.lab.emulator.refusals import Refused

log = logging.getLogger("lab.emulator")


class _QuietHandler(MotoRequestHandler):
    """moto's request handler without a line in the log for each of the hosts' many requests."""

    timeout = 60  # seconds without a byte until a connection is dropped

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Only what went wrong on the server's side."""
        if str(code).startswith("5"):
            super().log_request(code, size)


class _Application:
    """WSGI application: moto's, which works under `lock`, and `pages` by their path for unsigned requests."""

    def __init__(self, lock: Any, pages: Mapping[str, Callable[[], str]]) -> None:
        self._application: Any = DomainDispatcherApplication(create_backend_app)
        self._lock, self._pages = lock, pages

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        status, headers, body = self._respond(environ)
        start_response(status, list(headers.items()))
        return [body] if environ["REQUEST_METHOD"] != "HEAD" else []

    def _respond(self, environ: dict[str, Any]) -> api_faults.Response:
        if (page := self._pages.get(environ["PATH_INFO"])) and "HTTP_AUTHORIZATION" not in environ:
            return "200 OK", {"Content-Type": "text/html; charset=utf-8"}, page().encode()
        body = b""  # one that comes in pieces is an object's content
        if "chunked" in environ.get("HTTP_TRANSFER_ENCODING", ""):
            environ["wsgi.input"] = io.BytesIO(environ["wsgi.input"].read())
        else:
            length = int(environ.get("CONTENT_LENGTH") or 0)
            body = environ["wsgi.input"].read(length) if length else b""
            # SDKs compress PutMetricData above 10 KB. For S3, the header describes the stored object.
            if environ.get("HTTP_CONTENT_ENCODING") == "gzip" and "/monitoring/" in environ.get(
                "HTTP_AUTHORIZATION", ""
            ):
                body = gzip.decompress(body)
                environ |= {"CONTENT_LENGTH": str(len(body)), "HTTP_CONTENT_ENCODING": "identity"}
            environ["wsgi.input"] = io.BytesIO(body)
        with self._lock:
            try:
                if not environ["PATH_INFO"].startswith("/moto-api/"):  # moto's own, for tests
                    authorization.admit(environ, body)
                if said := account.plan_asked(environ):
                    return "200 OK", {"Content-Type": "application/x-amz-json-1.0"}, said
                if faults := api_faults.active:
                    return faults.respond(environ, body, lambda: self._buffered(environ))
                return self._buffered(environ)
            except Refused as error:
                return authorization.answer(environ, error)
            except NotImplementedError as error:  # moto's word for a call that it does not know
                log.info("%s", error)
                return _failure(environ, error)
            except Exception as error:
                log.exception("%s %s", environ["REQUEST_METHOD"], environ["PATH_INFO"])
                return _failure(environ, error)

    def _buffered(self, environ: dict[str, Any]) -> api_faults.Response:
        parts, status, headers = run_wsgi_app(self._application, environ, buffered=True)
        return status, dict(headers), b"".join(parts)


def _failure(environ: dict[str, Any], error: Exception) -> api_faults.Response:
    """An error of the emulator in AWS's form, so that a client can show it. No SDK tries a 501 again."""
    message = f"the emulator failed: {type(error).__name__}: {error}"
    if "json" in environ.get("CONTENT_TYPE", ""):
        body, kind = json.dumps({"__type": "InternalFailure", "message": message}), "application/x-amz-json-1.1"
    else:
        text = f"<Error><Code>InternalFailure</Code><Message>{escape(message)}</Message></Error>"
        body, kind = f"<ErrorResponse>{text}</ErrorResponse>", "text/xml"
    return "501 Not Implemented", {"Content-Type": kind}, body.encode()


class ApiServer:
    """Serves AWS's API at `address:port` (port 0: any free one) from a thread of its own, and some pages beside it."""

    def __init__(self, address: str, port: int, lock: Any, pages: Mapping[str, Callable[[], str]]) -> None:
        application = _Application(lock, pages)
        self._server = make_server(address, port, application, threaded=True, request_handler=_QuietHandler)
        self._server.daemon_threads = True  # type: ignore[attr-defined]
        self.port: int = self._server.server_port
        self._thread = threading.Thread(target=self._server.serve_forever, name="aws-api", daemon=True)

    def start(self) -> None:
        """Begin to answer. The port has been taken already, so nobody sees a refused connection."""
        self._thread.start()

    def stop(self) -> None:
        """Stop answering."""
        self._server.shutdown()
        self._server.server_close()
