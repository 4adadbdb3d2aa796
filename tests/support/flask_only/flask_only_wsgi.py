"""A node's Flask application, without the fast paths in front of it."""

from flask import Response, request

from service.wsgi import app


@app.after_request
def name_the_view(response: Response) -> Response:
    """Add a header that lets tests confirm that a Flask view served the request."""
    response.headers["X-Flask-View"] = request.endpoint or ""
    return response
