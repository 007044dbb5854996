import re
from collections.abc import Callable

import httpx
from database import app
from esker.testing import Jobs
from web import api


def client_of(customer: str) -> httpx.AsyncClient:
    return httpx.AsyncClient(
        transport=httpx.ASGITransport(api), base_url="http://app", headers={"X-Customer": customer}
    )


async def test_a_customer_sees_and_cancels_only_their_own_jobs(esker_jobs: Callable[..., Jobs]) -> None:
    jobs = esker_jobs(app)
    async with client_of("ada") as ada, client_of("<b>bob") as bob:
        await ada.post("/exports", params={"title": "March"})
        assert await jobs.arun_ready() == 1
        await ada.post("/exports", params={"title": "<script>April</script>"})
        await bob.post("/exports", params={"title": "Secret"})

        page = (await ada.get("/jobs")).text
        assert "1 waiting, 0 running,\n1 done, 0 failed" in page
        assert "<td>March<td>done<td>complete" in page and "&lt;script&gt;April" in page
        assert "<script>" not in page and "Secret" not in page
        assert "<b>" not in (await bob.get("/jobs")).text

        [cancel] = re.findall(r'action="(.*?)"', page)
        assert (await bob.post(cancel)).status_code == 404
        assert (await ada.post(cancel, headers={"Sec-Fetch-Site": "cross-site"})).status_code == 403
        assert (await ada.post(cancel.replace("export_orders", "checkout"))).status_code == 404
        assert "April" in (await ada.get("/jobs")).text
        assert "April" not in (await ada.post(cancel, follow_redirects=True)).text
        assert (await ada.post(cancel)).status_code == 404
        assert await jobs.arun_ready() == 1


async def test_the_page_links_to_older_jobs(esker_jobs: Callable[..., Jobs]) -> None:
    esker_jobs(app)
    async with client_of("ada") as ada:
        for number in range(21):
            await ada.post("/exports", params={"title": f"export {number}"})
        first = (await ada.get("/jobs")).text
        [older] = re.findall(r'href="(.*?)"', first)
        second = (await ada.get(older)).text
    assert [page.count("<form") for page in (first, second)] == [20, 1]
    assert "export 0" in second and "href" not in second
