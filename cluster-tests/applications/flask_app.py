"""Flask with Flask-Session."""

import os
import socket

from flask import Flask, request, session
from waitress import serve

app = Flask(__name__)
exec(os.environ["SETUP_0"])  # noqa: S102 (the lines of the manual)


@app.get("/browse")
def browse() -> str:
    session["cart"] = "book"
    return "ok"


@app.get("/login")
def login() -> str:
    session.update(user=request.args["user"], visits=0)
    # Flask's types do not know this method of Flask-Session.
    app.session_interface.regenerate(session)  # type: ignore[attr-defined]
    return me()


@app.get("/me")
def me() -> str:
    return f"{session['user']} {session['visits']}" if "user" in session else "nobody"


@app.get("/visit")
def visit() -> str:
    if "user" in session:
        session["visits"] += 1
    return me()


@app.get("/slow")
def slow() -> str:
    with socket.create_connection(("127.0.0.1", int(request.args["gate"]))) as gate:
        gate.recv(1)
    return visit()


@app.get("/logout")
def logout() -> str:
    session.clear()
    return "ok"


serve(app, host=os.environ["HTTP_HOST"], port=os.environ["HTTP_PORT"], threads=8)
