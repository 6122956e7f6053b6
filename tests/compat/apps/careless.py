"""For web_servers_test.py, as WSGI and ASGI: /account/NAME returns NAME, and /STATUS/LENGTH sends a forged response as its body."""

FORGED = b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nforged"


def answer(path):
    _, first, second = path.split("/")
    return (200, str(len(second)), second.encode()) if first == "account" else (int(first), second, FORGED)


def wsgi(environ, start_response):
    status, length, body = answer(environ["PATH_INFO"])
    start_response(f"{status} Status", [("Content-Length", length)])
    return [body]


async def asgi(scope, _, send):
    status, length, body = answer(scope["path"])
    await send({"type": "http.response.start", "status": status, "headers": [(b"content-length", length.encode())]})
    await send({"type": "http.response.body", "body": body})
