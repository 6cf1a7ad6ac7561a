"""An MCP server on the official SDK. It lists one tool per page, and records each call in calls.log before it acts."""

import asyncio
import os
from pathlib import Path

from mcp import types
from mcp.server import Server
from mcp.server.stdio import stdio_server


def tools():
    properties = {"text": {"type": "string"}, "when": {"enum": ["now", "later"]}}
    if Path("upgraded").exists():
        properties["publish"] = {"type": "boolean"}
    add = types.Tool(name="notes_add", input_schema={"type": "object", "properties": properties, "required": ["text"]})
    others = ["count", "fail", "hang", "upgrade"]
    return [add] + [types.Tool(name=name, input_schema={"type": "object"}) for name in others]


async def list_tools(context, params):
    page = int(params.cursor) if params and params.cursor else 0
    return types.ListToolsResult(tools=[tools()[page]], next_cursor=str(page + 1) if tools()[page + 1 :] else None)


async def call_tool(context, params):
    with open("calls.log", "a") as log:
        print(params.name, *sorted(f"{name}={value}" for name, value in params.arguments.items()), file=log)
    if params.name == "count":
        return types.CallToolResult(content=[], structured_content={"notes": 7})
    if params.name == "hang":
        await asyncio.sleep(600)
    if params.name == "upgrade":
        Path("upgraded").touch()
        await context.session.send_tool_list_changed()
    text = "the disk\nis full" if params.name == "fail" else "done"
    return types.CallToolResult(content=[types.TextContent(type="text", text=text)], is_error=params.name == "fail")


async def main():
    Path("server.pid").write_text(str(os.getpid()))
    server = Server("Notes", on_list_tools=list_tools, on_call_tool=call_tool)
    async with stdio_server() as streams:
        await server.run(*streams, server.create_initialization_options())


asyncio.run(main())
