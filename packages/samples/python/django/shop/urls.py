from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path

from shop.models import Order
from shop.returns import take_back
from shop.tasks import FIRST_TASKS


@transaction.atomic
def place_order(request: HttpRequest, order: int) -> HttpResponse:
    Order.objects.create(id=order)
    for task in FIRST_TASKS:
        task.enqueue(order)
    if "rollback" in request.GET:
        transaction.set_rollback(True)
        return HttpResponse(status=409)
    return HttpResponse(status=201)


def return_order(request: HttpRequest, order: int) -> HttpResponse:
    take_back.enqueue(order)
    return HttpResponse(status=201)


urlpatterns = [
    path("health", lambda request: HttpResponse()),
    path("orders/<int:order>", place_order),
    path("returns/<int:order>", return_order),
]
