"""An MCP server on the official SDK. Its tool `learn` adds the tool `greet`, and tells its subscribers."""

from mcp.server.mcpserver import Context, MCPServer  # type: ignore[import-not-found, unused-ignore]

server = MCPServer("current")


def greet() -> str:
    return "good morning"


async def learn(context: Context) -> str:
    server.add_tool(greet)
    await context.notify_tools_changed()
    return f"speaks {context.request_context.protocol_version}"


server.add_tool(learn)
server.run()
