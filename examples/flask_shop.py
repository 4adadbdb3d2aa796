"""The shop with Flask and a dataclass: ``gunicorn --chdir examples flask_shop:app``."""

import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from flask import Flask

import kvorum

CENTS = {"tea": 400, "mug": 1200}


@dataclass(frozen=True)
class Shop:
    """Each field reads one key below the prefix. A missing key means the default."""

    banner: str
    discount_percent: int = 0
    pool_size: int = 8

    def __post_init__(self) -> None:
        if not 0 <= self.discount_percent <= 50:
            raise kvorum.Invalid("discount_percent", "must be between 0 and 50")
        if not 1 <= self.pool_size <= 32:
            raise kvorum.Invalid("pool_size", "must be between 1 and 32")


settings = kvorum.settings(Shop, prefix="shop/prod/", name=os.environ.get("SHOP_NAME"))
app = Flask(__name__)


@settings.on_change
def resize_pool(old: Shop, new: Shop) -> None:
    """Replace the pool. The old one ends when the last request has finished with it."""
    if new.pool_size != old.pool_size:
        app.extensions["pool"] = ThreadPoolExecutor(new.pool_size)


app.extensions["pool"] = ThreadPoolExecutor(settings.current.pool_size)


@app.get("/")
def front_page() -> dict[str, object]:
    """Show the banner and the prices."""
    shop = settings.current  # read once, so that the whole page uses one revision

    def price(item: str) -> tuple[str, int]:  # a real shop would ask its supplier here
        return item, CENTS[item] * (100 - shop.discount_percent) // 100

    return {"banner": shop.banner, "cents": dict(app.extensions["pool"].map(price, CENTS))}
