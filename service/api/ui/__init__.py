"""The server side of the web UI. The pages themselves are in ``service/ui/static``."""
