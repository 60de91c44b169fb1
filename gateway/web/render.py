# SPDX-License-Identifier: BSD-3-Clause
"""Renders the templates. Every value is escaped, and no template turns that off."""

import functools
import re
import shlex
from datetime import UTC, datetime
from urllib.parse import urlencode

import jinja2
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from gateway.health.activity import format_latency
from gateway.units import format_period, format_size
from gateway.volumes.retention import format_interval, format_rule
from gateway.web.site import site_of
from gateway.web.wording import for_page

_DETAILS = re.compile(r"^iqn\.[^:]*:| \(pid \d+\)|, \S+$")
"""What a list omits of an initiator's name, or of the description of a client."""


def render(request: Request, template: str, *, sort: str = "", **values: object) -> Response:
    """`sort` is the order that a list has by default."""

    def query(**changes: object) -> str:
        merged = {**request.query_params, **changes}
        return "?" + urlencode({key: value for key, value in merged.items() if value})

    site, user = site_of(request), getattr(request.state, "user", None)
    page = _environment().get_template(f"{template}.html")
    return HTMLResponse(
        page.render(
            base=site.settings.prefix,
            cluster_name=site.cluster_name() if user else site.settings.cluster_name or "",
            section=request.scope["path"].lstrip("/").partition("/")[0],
            user=user,
            params={"sort": sort, **request.query_params},
            query=query,
            **values,
        )
    )


def _sentence(message: object) -> str:
    text = for_page(str(message))
    return text[:1].upper() + text[1:]


def _relative(moment: datetime) -> str:
    seconds = round((datetime.now(UTC) - moment).total_seconds())
    if abs(seconds) < 120:
        return "just now" if seconds >= 0 else "in a moment"
    return f"{format_period(seconds)} ago" if seconds > 0 else f"in {format_period(-seconds)}"


@functools.cache
def _environment() -> jinja2.Environment:
    environment = jinja2.Environment(
        loader=jinja2.PackageLoader("gateway.web"),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.filters.update(
        size=format_size,
        period=format_period,
        latency=format_latency,
        relative=_relative,
        interval=format_interval,
        keep=lambda rules: ",".join(format_rule(rule.count, rule.period_s) for rule in rules),
        client=lambda text: _DETAILS.sub("", text),
        moment=datetime.fromisoformat,
        quote=shlex.quote,
        number="{:,}".format,
        name=lambda path: path.removeprefix("/"),
        reworded=for_page,
        sentence=_sentence,
    )
    return environment
