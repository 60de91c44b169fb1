# SPDX-License-Identifier: BSD-3-Clause
"""The audit log, in the API and as a page."""

from dataclasses import replace

from fastapi import APIRouter, Request, Response

from gateway.api.audit import EVENTS_MAX, AuditEvent
from gateway.web.render import render
from gateway.web.routes import Page, Selected, route
from gateway.web.site import User

router = APIRouter(tags=["Cluster"])
pages = APIRouter()


@route(router, "GET /audit-events")
def list_audit_events(
    user: User, selection: Selected, *, internal: bool = False
) -> Page[AuditEvent]:
    """As `copygate cluster audit`: up to 1,000 events, newest first. `internal` includes the
    daemons' own calls."""
    found = user.cluster.audit_events(selection.search.strip(), limit=EVENTS_MAX, internal=internal)
    return replace(selection, search="").page(found)


@pages.get("/audit")
def audit(request: Request, user: User, selection: Selected, *, internal: bool = False) -> Response:
    page = list_audit_events(user, selection, internal=internal)
    return render(request, "audit", page=page, internal=internal)
