//! The mesh for programs that know nothing of it: tools by the Model Context Protocol, and answers by the API of OpenAI.
